// Fetches a JWT issuer's keys (JWKS): directly, or through the config server if this host cannot
// reach the issuer.
import { type PublicKey, parseKeySet } from "#agent/api/security/jwks.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import { destinationOf, proxyFor } from "#agent/io/external/proxy-environment.ts";
import { fetchKeys, type KeyServerAddress } from "#agent/pki/fetch-keys.ts";
import { labelOf, snapshotWith } from "#agent/policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

interface FetchDeps {
  readonly snapshot: Snapshot | undefined;
  /** Undefined until the agent has a config server client. */
  readonly client: ServerClient | undefined;
}

export async function fetchIssuerKeys(
  url: string,
  timeoutMs: number,
  { snapshot, client }: FetchDeps,
): Promise<Result<readonly PublicKey[], string>> {
  const addressesOf = (at: URL): readonly KeyServerAddress[] =>
    snapshot === undefined ? [] : endpointsOf(at, snapshot);
  const own = await fetchKeys(url, { timeoutMs, endpointsOf: addressesOf });
  if (own.ok || client === undefined) return own;
  const response = await client.post("/v1/issuer-keys", { url });
  const keys = response.ok ? parseKeySet(JSON.stringify(response.value)) : undefined;
  if (keys !== undefined && keys.length > 0) return ok(keys);
  const reason = response.ok
    ? "it sent none"
    : "reason" in response.error
      ? response.error.reason
      : response.error.message;
  return err(`${own.error}; fetching through the config server also failed: ${reason}`);
}

/**
 * Number of endpoints tried for a URL that names a mesh service. The agent's own requests bypass
 * the mesh: they use plaintext or the URL's own TLS.
 */
const ENDPOINTS_MAX = 3;

function endpointsOf(url: URL, snapshot: Snapshot): readonly KeyServerAddress[] {
  const name = url.hostname.toLowerCase().replace(/\.$/, "");
  const { services, clusters, endpoints } = snapshotWith(snapshot, labelOf(name));
  const service = services.find(({ names }) => names.includes(name));
  const destination = destinationOf(url);
  // A ServiceEntry does not make an external issuer reachable without the forward proxy.
  if (service?.isExternal && proxyFor(destination) !== undefined) return [];
  const { port } = destination;
  const cluster = clusters[service?.ports.find((one) => one.port === port)?.cluster ?? -1];
  return (cluster?.endpoints ?? [])
    .flatMap((index) => endpoints[index] ?? [])
    .slice(0, ENDPOINTS_MAX)
    .map(({ address, port: at }) => ({ address, port: at }));
}
