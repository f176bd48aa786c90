// Leads a client that trusts only a retired root to the mesh's current root. Each rotation leaves a
// statement, signed under the old root, that names the new one. This needs no root key (ADR 125).
import type { Socket } from "node:net";
import { connect } from "node:tls";
import {
  parseRootsResponse,
  ROOTS_PATH,
  type RootsResponse,
  type Successor,
} from "#agent/api/session/trust.ts";
import { httpRequest, targetOf } from "#agent/io/http-client.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";

const LIMITS = { timeoutMs: 5_000, bytesMax: 1_048_576 };

/**
 * Follows the statements from a root whose hex SHA-256 is in `trusted`. `isCompromised`
 * covers each root on the way. Undefined: no statement verifies under a trusted root.
 *
 * A statement counts if its chain had not expired at `lastContactMs`. A host can therefore return
 * after the old CA has expired, and a CA that expired before the host's last renewal stays useless.
 */
export async function findSuccessor(
  { trustDomain, retired }: Pick<RootsResponse, "trustDomain" | "retired">,
  trusted: readonly string[],
  nowMs: number,
  lastContactMs = nowMs,
): Promise<Successor | undefined> {
  let found: Successor | undefined;
  for (const { rootPem, ...signed } of retired) {
    if (rootPem !== found?.successorPem && !trusted.some((one) => one === sha256OfAnchor(rootPem)))
      continue;
    const { verifySigned } = await import("./server-signature.ts");
    const { readCertificate } = await import("./verify-chain.ts");
    const { notAfterMs = nowMs } = readCertificate(signed.certificates[0] ?? "") ?? {};
    const atMs = Math.min(nowMs, Math.max(notAfterMs, lastContactMs));
    const payload = await verifySigned(signed, { trustDomain, roots: [rootPem] }, atMs);
    const next = payload.ok ? successorIn(payload.value) : undefined;
    if (next !== undefined)
      found = { ...next, isCompromised: next.isCompromised || found?.isCompromised === true };
  }
  return found;
}

/** Servers also sign manifests, which have other fields. */
function successorIn(payload: string): Successor | undefined {
  try {
    const { successorPem, isCompromised } = JSON.parse(payload);
    return typeof successorPem === "string" && typeof isCompromised === "boolean"
      ? { successorPem, isCompromised }
      : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Sends no secret, and does not verify the server: trust only the result of findSuccessor().
 * Resolves to undefined after any failure. `socket` is an open connection to the server.
 */
export async function fetchUnverifiedRoots(
  server: URL,
  socket?: Socket,
): Promise<RootsResponse | undefined> {
  const { host, port = 443 } = targetOf(server).peer;
  const connection = connect({
    host,
    port,
    ...(socket && { socket }),
    minVersion: "TLSv1.3",
    rejectUnauthorized: false,
  });
  const deadline = setTimeout(() => connection.destroy(), LIMITS.timeoutMs);
  try {
    await new Promise((resolve, reject) =>
      connection.on("secureConnect", resolve).on("error", reject).on("close", reject),
    );
    const request = {
      peer: { connection },
      method: "POST",
      path: ROOTS_PATH,
      headers: { host: server.host },
      body: "{}",
    };
    const parsed = parseRootsResponse(
      JSON.parse(String((await httpRequest(request, LIMITS)).body)),
    );
    return parsed.ok ? parsed.value : undefined;
  } catch {
    return undefined; // The caller reports its own failure to connect.
  } finally {
    clearTimeout(deadline);
    connection.destroy();
  }
}

/** Both steps, for a client that knows only the hashes of its roots. */
export async function fetchSuccessor(
  server: URL,
  trusted: readonly string[],
  nowMs: number,
  socket?: Socket,
): Promise<Successor | undefined> {
  const response = await fetchUnverifiedRoots(server, socket);
  return response && findSuccessor(response, trusted, nowMs);
}
