// Step 1: every host joined with only its token, and none can obtain more than its token grants.

import { hostIdentity, parseSpiffeId } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken, writeJoinToken } from "#agent/api/session/join-token.ts";
import { agentStatus, stateOf, tryToJoin } from "#cli/demo/lab/agents.ts";
import { grantOf } from "#cli/demo/lab/demo.ts";
import { type DemoHost, HOSTS, hostNamed, namespaceOf, UID } from "#cli/demo/parts/layout.ts";
import { agentCertificates, agentSnapshot } from "#test/demo/agent-queries.ts";
import { helperCommand } from "#test/demo/helpers.ts";
import type { ClaimResult } from "#test/demo/parts/claim.ts";
import { until } from "#test/demo/until.ts";
import { assertThat, type CheckContext, type Step } from "./step.ts";

export const membership: Step = {
  number: 1,
  claim: "five agents join by token and are in sync, and invalid credentials are rejected",
  async run(context) {
    const version = await allAreCurrent(context);
    let certificates = 0;
    for (const host of HOSTS) certificates += await hasItsCertificates(host);
    const refusals = [
      await usedTokenIsRefused(context),
      await wrongCaIsRefused(context),
      await foreignIdentityIsRefused(context),
    ];
    return `${HOSTS.length} agents at version ${version}, ${certificates} certificates; rejected: ${refusals.join(", ")}`;
  },
};

async function allAreCurrent({ demo: { operator } }: CheckContext): Promise<number> {
  await until("all agents to be in sync", 5_000, () => operator.areAllCurrent());
  const all = await Promise.all(HOSTS.map(agentStatus));
  const disconnected = HOSTS.filter((_, i) => all[i]?.server.isConnected !== true);
  assertThat(
    disconnected.length === 0,
    () => `not connected: ${disconnected.map(({ name }) => name).join(", ")}`,
  );
  return (await operator.status()).version;
}

/**
 * Expects the host's own certificate, and one for each service account that it was granted and
 * uses. Returns their number.
 */
async function hasItsCertificates(host: DemoHost): Promise<number> {
  const certificates = await agentCertificates(host);
  const trustDomain = (await agentSnapshot(host))?.trustDomain ?? "";
  const nowMs = Date.now();
  const valid = certificates.filter((one) => one.issuedAtMs <= nowMs && nowMs < one.notAfterMs);
  const expected = [
    hostIdentity(trustDomain, host.name),
    ...grantOf(host).map((grant) => {
      const [namespace, account] = grant.split("/");
      return `spiffe://${trustDomain}/ns/${namespace}/sa/${account}`;
    }),
  ];
  for (const identity of expected)
    assertThat(
      valid.some((one) => one.identity === identity),
      () => `${host.name} has no valid certificate for ${identity}`,
    );
  const foreign = valid.filter((one) => !expected.includes(one.identity));
  assertThat(foreign.length === 0, () => `${host.name} also holds ${foreign[0]?.identity}`);
  return valid.length;
}

async function usedTokenIsRefused({ demo, log }: CheckContext): Promise<string> {
  log("a token used twice");
  const host = hostNamed("web");
  const again = await tryToJoin(demo.lab, host, demo.tokens.get(host.name) ?? "", "again");
  const output = again.stderr + again.stdout;
  assertThat(again.code !== 0 && /used/.test(output), () => `a used token was accepted: ${output}`);
  return "a used token";
}

async function wrongCaIsRefused({ demo, log }: CheckContext): Promise<string> {
  log("a token that pins another CA");
  const host = hostNamed("web");
  const parsed = parseJoinToken(await demo.operator.createToken(host.name, grantOf(host)));
  if (!parsed.ok) throw new Error(`a fresh token does not parse: ${parsed.error}`);
  const caSha256 = "0".repeat(64);
  const token = writeJoinToken({ ...parsed.value, caSha256 });
  const joined = await tryToJoin(demo.lab, host, token, "other-ca");
  const output = joined.stderr + joined.stdout;
  assertThat(joined.code !== 0, () => "a token with a wrong CA hash was accepted");
  assertThat(
    /CA|certificate|authority/i.test(output),
    () => `the token was rejected for another reason: ${output}`,
  );
  return "a wrong CA hash";
}

/** Host stock, with its own key and certificate, requests productpage's identity. */
async function foreignIdentityIsRefused({ demo, log }: CheckContext): Promise<string> {
  log("a certificate for another identity");
  const host = hostNamed("stock");
  const trustDomain = (await agentSnapshot(host))?.trustDomain ?? "";
  const identity = `spiffe://${trustDomain}/ns/default/sa/productpage`;
  assertThat(parseSpiffeId(identity).ok, () => `${identity} is not a SPIFFE ID`);
  const command = helperCommand("claim", { stateDir: stateOf(host), identity });
  const { code, stdout, stderr } = await demo.lab.run(namespaceOf(host), command, {
    uid: UID.agent,
  });
  assertThat(code === 0, () => `the certificate request failed: ${stderr}`);
  const result = JSON.parse(stdout) as ClaimResult;
  assertThat(
    result.status === 403 && result.code === "identity_not_granted",
    () => `a CSR for ${identity} got ${result.status} ${result.code}`,
  );
  return "a CSR outside the grant";
}
