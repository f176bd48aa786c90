// Tests explaining a recorded denial.
import { expect, test } from "bun:test";
import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import { DECISION_RESPONSE_CHARS_MAX } from "#agent/api/session/decisions.ts";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { serverWorkload, snapshot } from "#test/support/mesh/mesh-fixture.ts";
import { explainDecision } from "./explain-decision.ts";

const record = (changes: Partial<DecisionRecord> = {}): DecisionRecord => ({
  id: "3h7k2q-0a1b2-c",
  cause: "authorization",
  by: "default/p",
  firstAtMs: 1,
  lastAtMs: 1,
  times: 1,
  epoch: 1,
  version: 1,
  from: { identity: "spiffe://mesh/ns/default/sa/client", address: "10.0.0.1" },
  to: { workload: "default/server", address: "10.0.0.2", port: 8080 },
  request: { method: "GET", path: "/a", host: "server", headers: [], notRecorded: [] },
  ...changes,
});

const withRules = (...rules: AuthorizationRule[]) =>
  serverWorkload({ authorization: { deny: [], allow: [{ policy: "default/p", rules }] } });

test("a denial whose policies are no longer stored is explained by the current ones", () => {
  const now = snapshot("north", { version: 9, workloads: [withRules()] });
  const result = explainDecision({ record: record(), workload: undefined }, now);
  expect(result.reason).toContain("the policies of that time are no longer stored");
  expect(result.hint).toContain("meshctl config policies");
  expect(result.now).toMatchObject({ verdict: "denied" });
});

test("a denial that depended on an unrecorded secret stays a denial with an unknown step", () => {
  const when = [{ key: { is: "header", name: "x-token" } as const, notValues: ["stolen"] }];
  const workload = withRules({ from: [], to: [], when });
  const request = { method: "GET", path: "/a", host: "s", headers: [], notRecorded: ["x-token"] };
  const result = explainDecision(
    { record: record({ request }), workload },
    snapshot("north", { workloads: [workload] }),
  );
  expect(result.explanation?.verdict).toBe("denied");
  expect(result.explanation?.steps[1]).toMatchObject({ outcome: "unknown" });
  expect(result.now).toBeUndefined();
});

test("an explanation has a bounded size for policies of any size", () => {
  const principals = Array.from({ length: 8 }, (_, i) => `${i}${"p".repeat(500)}`);
  const from = Array.from({ length: 8 }, () => ({ principals }));
  const workload = serverWorkload({
    authorization: {
      deny: [],
      allow: Array.from({ length: 100 }, (_, i) => ({
        policy: `default/p${i}`,
        rules: Array.from({ length: 100 }, () => ({ from, to: [], when: [] })),
      })),
    },
  });
  const result = explainDecision(
    { record: record(), workload },
    snapshot("north", { workloads: [workload] }),
  );
  expect(JSON.stringify(result).length).toBeLessThan(DECISION_RESPONSE_CHARS_MAX);
  expect(result.explanation?.steps).toHaveLength(65);
  expect(result.explanation?.notes).toContain("36 further policies are not shown");
});

test("ext_authz and JWT denials come with a hint", () => {
  for (const [cause, by, next] of [
    ["connection", "ext_authz_too_long gate", "maxRequestBytes"],
    ["connection", "ext_authz_failed gate", "the agent's log"],
    ["connection", "ext_authz_denied gate", "the provider's operator"],
    ["authentication", "Jwt header [alg] is not supported", "EdDSA"],
    ["authentication", "Jwt has more claims than fit into the configured headers", "fewer"],
    ["authentication", "more than 8 tokens in one request", "jwtRules"],
  ] as const) {
    const result = explainDecision(
      { record: record({ cause, by }), workload: undefined },
      snapshot("north"),
    );
    expect([by, result.hint]).toEqual([by, expect.stringContaining(next)]);
  }
});
