// Tries a chain before a server uses it. Hosts verify certificates both with verifyChain() and with
// the runtime's TLS library, whose rules differ, so trial certificates must pass both.
import type { AddressInfo } from "node:net";
import { connect, createServer } from "node:tls";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { METRICS_SERVER_NAME } from "#agent/api/session/session.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { unsupportedByDeno } from "#agent/pki/deno-limits.ts";
import type { AltNames, CaChain } from "./ca-chain.ts";

const HANDSHAKE_TIMEOUT_MS = 10_000;

export interface ChainUse {
  /** The names for the server's certificate. */
  readonly names: AltNames;
  /** Those that the operator chose. The chain must permit the DNS names among them. */
  readonly advertised: readonly string[];
  readonly nowMs: number;
}

/** Returns warnings, or the reason why the mesh cannot use the chain. */
export async function checkChain(
  chain: CaChain,
  { names, advertised, nowMs }: ChainUse,
): Promise<Result<readonly string[], string>> {
  const { trustDomain } = chain;
  const refusal = await chain.refusalAt(nowMs);
  if (
    refusal === "wrong_trust_domain" ||
    refusal === "name_excluded" ||
    refusal === "name_not_permitted"
  )
    return err(
      `the chain's names or name constraints forbid spiffe://${trustDomain} or a subject: get a chain that permits it, or check --trust-domain`,
    );
  if (refusal !== undefined)
    return err(`hosts would reject the chain (${refusal}): get a corrected chain from your CA`);
  const permitted = await chain.permitted({ ...names, dns: [...names.dns, METRICS_SERVER_NAME] });
  // Bun rejects each address under any IP constraint, so an omitted address is no mistake.
  const forbidden = names.dns.filter(
    (name) => advertised.includes(name) && permitted.omitted.includes(name),
  );
  if (forbidden.length > 0)
    return err(
      `name constraints forbid ${forbidden.join(", ")}: get a chain that permits it, or change --advertise`,
    );
  const feature = unsupportedByDeno([...chain.certificates, chain.rootPem]);
  if (feature !== undefined && "Deno" in globalThis)
    return err(`Deno does not support ${feature}: use the meshctl executable, or another chain`);
  const failure = await handshake(chain, permitted, nowMs).then(() => undefined, messageOf);
  if (failure !== undefined)
    return err(`a trial TLS handshake failed (${failure}): get a corrected chain from your CA`);
  const warnings = permitted.omitted.map((name) =>
    name === METRICS_SERVER_NAME
      ? `name constraints forbid ${name}: agents cannot serve metrics over TLS`
      : `the server's certificate omits ${name} because of name constraints: use a permitted DNS name in browsers`,
  );
  if (feature !== undefined)
    warnings.push(`hosts that run under Deno reject this chain, because of ${feature}`);
  if (nowMs - chain.notBeforeMs < BACKDATE_MS)
    warnings.push(
      `the chain is valid only from ${new Date(chain.notBeforeMs).toISOString()}: a host whose clock is behind rejects it until then`,
    );
  return ok(warnings);
}

/** Mutual TLS between a workload and the server, on loopback. Rejects with the library's error. */
async function handshake(chain: CaChain, names: AltNames, nowMs: number): Promise<void> {
  const optionsOf = async (identity: string, altNames?: AltNames) => {
    const { certificates, keyPem: key } = await chain.issueTrial(identity, nowMs, altNames);
    return { cert: certificates.join(""), key, ca: [chain.rootPem], rejectUnauthorized: true };
  };
  const workload = await optionsOf(`spiffe://${chain.trustDomain}/ns/default/sa/default`);
  const own = await optionsOf(serverIdentity(chain.trustDomain), names);
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const server = createServer({ ...own, requestCert: true }, (socket) =>
    socket.on("error", reject).end("ok"),
  );
  server.on("error", reject).listen(0, "127.0.0.1", () => {
    const { port } = server.address() as AddressInfo;
    const client = connect({
      ...workload,
      host: "127.0.0.1",
      port,
      checkServerIdentity: () => undefined,
    });
    client.setTimeout(HANDSHAKE_TIMEOUT_MS, () => client.destroy(new Error("timeout")));
    client.on("data", () => resolve()).on("error", reject);
    client.on("close", () => reject(new Error("the server rejected the workload's certificate")));
  });
  await promise.finally(() => server.close());
}
