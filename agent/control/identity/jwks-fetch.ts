// How this host gets an issuer's keys: by itself, or by its config server where it cannot reach the issuer.
import { type PublicKey, parseKeySet } from "../../api/security/jwks.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { fetchKeys, type Place } from "../../pki/fetch-keys.ts";
import { labelOf, snapshotWith } from "../../policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import type { ServerClient } from "../client/server-client.ts";

interface Ways {
  readonly snapshot: Snapshot | undefined;
  /** Undefined: the agent has not begun to talk with its server. */
  readonly client: ServerClient | undefined;
}

export async function fetchIssuerKeys(
  url: string,
  timeoutMs: number,
  { snapshot, client }: Ways,
): Promise<Result<readonly PublicKey[], string>> {
  const placesOf = (at: URL): readonly Place[] =>
    snapshot === undefined ? [] : endpointsOf(at, snapshot);
  const own = await fetchKeys(url, { timeoutMs, placesOf });
  if (own.ok || client === undefined) return own;
  const answer = await client.post("/v1/issuer-keys", { url });
  const keys = answer.ok ? parseKeySet(JSON.stringify(answer.value)) : undefined;
  if (keys !== undefined && keys.length > 0) return ok(keys);
  const reason = answer.ok
    ? "it sent none"
    : "reason" in answer.error
      ? answer.error.reason
      : answer.error.message;
  return err(`${own.error}; nor by the config server: ${reason}`);
}

/** Endpoints that are tried for a URL that names a service of the mesh. The agent's own calls take no part in the mesh: they are plaintext or
 *  the URL's own TLS. */
const PLACES_MAX = 3;

function endpointsOf(url: URL, snapshot: Snapshot): readonly Place[] {
  const name = url.hostname.toLowerCase().replace(/\.$/, "");
  const { services, clusters, endpoints } = snapshotWith(snapshot, labelOf(name));
  const service = services.find(({ names }) => names.includes(name));
  const port = Number(url.port || (url.protocol === "https:" ? 443 : 80));
  const cluster = clusters[service?.ports.find((one) => one.port === port)?.cluster ?? -1];
  return (cluster?.endpoints ?? [])
    .flatMap((index) => endpoints[index] ?? [])
    .slice(0, PLACES_MAX)
    .map(({ address, port: at }) => ({ address, port: at }));
}
