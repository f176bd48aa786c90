// Sends the revocations and the running configuration to a restored server, which compares it with its backup.
import {
  EVIDENCE_BODIES_CHARS_MAX,
  EVIDENCE_PATH,
  type EvidenceRequest,
  type EvidenceResponse,
} from "#agent/api/session/restore.ts";
import { LINES_PER_MESSAGE_MAX } from "#agent/api/session/revocations.ts";
import { postJson } from "#agent/control/client/server-client.ts";
import type { ServerTlsOptions } from "#agent/control/client/server-tls.ts";
import type { ConfigApplier } from "#agent/control/config/applier.ts";
import type { RevocationList } from "#agent/pki/revocation-list.ts";

/** A larger configuration continues after the next attempt to connect. */
const REQUESTS_MAX = 64;

interface EvidenceDeps {
  readonly applier: Pick<ConfigApplier, "receipt" | "unitHashes" | "unit">;
  readonly revocations?: { readonly list: RevocationList } | undefined;
  tls(): ServerTlsOptions;
}

/** Rejects if a request fails. The server retains the parts that it has received. */
export async function sendEvidence(server: string, deps: EvidenceDeps): Promise<void> {
  const { applier } = deps;
  const { receipt } = applier;
  const post = async (request: EvidenceRequest): Promise<EvidenceResponse> => {
    const response = await postJson(new URL(EVIDENCE_PATH, server), request, deps.tls());
    if (!response.ok) throw new Error(JSON.stringify(response.error));
    return response.value as EvidenceResponse;
  };
  // These come first, so the server has them when it counts this host as reported.
  const { summary } = await post({ receipt, revocations: [] });
  const lines = deps.revocations?.list.after(0, summary).map(({ line }) => line) ?? [];
  while (lines.length > 0)
    await post({ receipt, revocations: lines.splice(0, LINES_PER_MESSAGE_MAX) });
  let request: EvidenceRequest = { receipt };
  for (let sent = 0; sent < REQUESTS_MAX; sent++) {
    const { wanted } = await post(request);
    request =
      wanted === "units"
        ? { receipt, units: applier.unitHashes }
        : { receipt, bodies: firstBodies(wanted, deps) };
    if (request.bodies?.length === 0) return;
  }
}

function firstBodies(hashes: readonly string[], { applier }: EvidenceDeps): string[] {
  const bodies: string[] = [];
  let chars = 0;
  for (const hash of hashes) {
    const body = applier.unit(hash)?.body;
    if (body === undefined) continue;
    chars += body.length;
    if (chars > EVIDENCE_BODIES_CHARS_MAX && bodies.length > 0) break;
    bodies.push(body);
  }
  return bodies;
}
