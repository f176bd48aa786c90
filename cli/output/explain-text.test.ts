// Tests the text output of `meshctl explain`.

import { expect, test } from "bun:test";
import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import { safeText } from "#cli/base/safe-text.ts";
import { serverWorkload, snapshot } from "#test/support/mesh/mesh-fixture.ts";
import { decisionLines } from "./explain-text.ts";
import type { Colours } from "./output.ts";

const plain = (text: string): string => text;
const COLOURS: Colours = {
  red: plain,
  green: plain,
  yellow: plain,
  dim: plain,
  bold: plain,
};
const rule = (principal: string): AuthorizationRule => ({
  from: [{ principals: [principal] }],
  to: [],
  when: [],
});
const workload = (...rules: AuthorizationRule[]) =>
  serverWorkload({ authorization: { deny: [], allow: [{ policy: "default/p", rules }] } });

const RECORD: DecisionResponse["record"] = {
  id: "3h7k2q-0a1b2-c",
  cause: "authorization",
  by: "default/p",
  firstAtMs: 0,
  lastAtMs: 50_000,
  times: 3,
  epoch: 1,
  version: 1,
  from: { identity: "spiffe://mesh/ns/default/sa/client", address: "10.0.0.1" },
  to: { workload: "default/server", address: "10.0.0.2", port: 8080 },
  request: { method: "GET", path: "/a\u001b[31m", host: "server", headers: [], notRecorded: [] },
};
const HEAD =
  "decision 3h7k2q-0a1b2-c of host north, 3 times, first 60s ago, last 10s ago, by version 1.1";
const DENIED = `DENIED  spiffe://mesh/ns/default/sa/client -> default/server port 8080: GET /a [31m (server)
AuthorizationPolicy default/p does not allow it: no rule matches

  PeerAuthentication (none: the default) PERMISSIVE: passes
  AuthorizationPolicy default/p ALLOW: does not match
    spec.rules[0].from[0].source.principals: the policy lists mesh/ns/default/sa/other; the call has mesh/ns/default/sa/client`;
const ADMIT = `
to admit it:
  in AuthorizationPolicy default/p, at spec.rules[0].from[0].source.principals, add
    - mesh/ns/default/sa/client
    this admits this client, to everything that spec.rules[0] allows`;

const textOf = (version: number, ...rules: AuthorizationRule[]): Promise<string> => {
  const then = workload(rule("mesh/ns/default/sa/other"));
  const now = snapshot("north", { version, workloads: [workload(...rules)] });
  const explanation = explainDecision({ record: RECORD, workload: then }, now);
  return decisionLines(explanation, 60_000, COLOURS).then(safeText);
};

test("a denial that still applies is printed with the line that would allow it", async () => {
  expect(await textOf(1)).toBe(`${HEAD}\n\n${DENIED}\n${ADMIT}`);
});

test("a denial that no longer applies names the rule that now allows the request", async () => {
  const now =
    "ALLOWED by the current policies: AuthorizationPolicy default/p allows it: spec.rules[0] matches";
  expect(await textOf(2, rule("*/sa/client"))).toBe(`${HEAD}\n\n${DENIED}\n\n${now}`);
});

test("if different rules deny the request now, the suggested line is for the current rules", async () => {
  const text = await textOf(2, rule("x"), rule("y"));
  expect(text.match(/to admit it:/g)).toHaveLength(1);
  expect(text.slice(0, `${HEAD}\n\n${DENIED}`.length)).toBe(`${HEAD}\n\n${DENIED}`);
  expect(text).toContain("by the current policies:\nDENIED");
  expect(text).toContain("    spec.rules[1].from[0].source.principals: the policy lists y;");
});

test("a denial without a policy is printed with its cause and the next step", async () => {
  const { request: _, ...connection } = RECORD;
  const record = { ...connection, cause: "connection", by: "not_declared", times: 1 } as const;
  const explanation = explainDecision({ record, workload: undefined }, snapshot("north"));
  expect(await decisionLines(explanation, 60_000, COLOURS)).toEqual([
    "decision 3h7k2q-0a1b2-c of host north, 60s ago, by version 1.1",
    "",
    "DENIED  spiffe://mesh/ns/default/sa/client -> default/server port 8080: a connection",
    "no Workload of the host declares that port",
    "",
    "declare it in the Workload's `services`; `meshctl get workloads` lists the Workloads. For an ambient pod, check the passthrough entries (/usr/share/doc/ironmesh/docs/reference/istio.md#other-ports-of-the-host). For a partner, check the exports in `meshctl cluster partner list`",
  ]);
});
