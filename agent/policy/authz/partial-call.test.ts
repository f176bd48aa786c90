// Tests authorization with unknown attributes. explain-properties.test.ts compares it with enforcement.
import { expect, test } from "bun:test";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { explainQuery, PAGE } from "#test/support/policy/policy-calls.ts";
import {
  type Alternative,
  alternativesTruth,
  decideCase,
  evaluatePolicies,
  findUnknown,
  type PartialCall,
} from "./partial-call.ts";

const UNKNOWN: PartialCall = { ...explainQuery(PAGE), missing: ({ is }) => is };

test.each<[keyof Alternative, keyof Alternative, string]>([
  ["principals", "notPrincipals", "source.principal"],
  ["namespaces", "notNamespaces", "source.namespace"],
  ["serviceAccounts", "notServiceAccounts", "source.serviceAccount"],
  ["trustDomains", "notTrustDomains", "source.trustDomain"],
  ["ipBlocks", "notIpBlocks", "source.ip"],
  ["remoteIpBlocks", "notRemoteIpBlocks", "remote.ip"],
  ["requestPrincipals", "notRequestPrincipals", "request.auth.principal"],
  ["methods", "notMethods", "method"],
  ["hosts", "notHosts", "header"],
  ["paths", "notPaths", "path"],
])("%s and %s are unknown without %s", (positive, negative, attribute) => {
  for (const name of [positive, negative])
    expect(alternativesTruth([{ [name]: [] }], UNKNOWN)).toBe(attribute);
});

test("a template of the path decides the path clauses of a request", () => {
  const call = { ...UNKNOWN, matchesPath: (pattern: string) => pattern === "/a/*" || "an id" };
  const matches = [{ paths: ["/a/1", "/a/*"] }, { notPaths: ["/a/*"] }, { notPaths: ["/a/1"] }];
  expect(matches.map((match) => alternativesTruth([match], call))).toEqual([true, false, "an id"]);
});

test.each<["allow" | "deny", AuthorizationRule[]]>([
  ["allow", []],
  ["deny", [{ from: [], to: [], when: [] }]],
])(
  "a policy (%s) that closes one host of a gateway is unknown without the host",
  (action, rules) => {
    const clients = [
      { port: UNKNOWN.destination.port, hosts: ["a.test"], others: [], gateways: [] },
    ];
    const evaluated = evaluatePolicies(
      [{ policy: "p", ports: [], clients, rules }],
      UNKNOWN,
      action,
    );
    const policies = { deny: [], allow: [], extAuthz: [], [action]: evaluated };
    expect(decideCase(policies, UNKNOWN, "best").allowed).toBe(true);
    expect(decideCase(policies, UNKNOWN, "worst").allowed).toBe(false);
    expect(findUnknown(policies)).toBe("the host");
  },
);
