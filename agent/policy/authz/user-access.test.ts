// Tests the policies for users of `meshctl port-forward`, from their YAML on.
import { describe, expect, test } from "bun:test";
import { checkResource } from "#agent/api/parse-resource.ts";
import { EXPIRES } from "#agent/api/security/user-principals.ts";
import { compileAuthorization } from "#agent/policy/compile/workloads/authorization.ts";
import { explain } from "#agent/policy/explain/explain.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { authorizeConnection } from "./authorize.ts";
import { authorizeUser, isNarrower } from "./user-access.ts";

const NOON = "2030-01-31T12:00:00Z";
const ann = (wallMs = 0): Caller => ({
  identity: "user:ci:ns/x/ns/default/sa/shop",
  groups: ["group:dba", "group:a*"],
  address: "10.0.0.4",
  wallMs: () => wallMs,
});
const ANN = ann().identity as string;
const SHOP: Caller = { identity: "spiffe://lab/ns/default/sa/shop", address: "10.0.0.4" };
const destination = { port: 5432, address: "10.0.0.5" };
const portOf = (protocol: string) =>
  ({ appAddress: "", appPort: 5432, protocol, mtls: "strict" }) as InboundPort;
const WORKLOAD = { name: "db", namespace: "default", identity: "", labels: {}, ports: [] };

const from = (...sources: object[]) => ({ from: sources.map((source) => ({ source })) });
const named = (...principals: string[]) => from({ principals });
const policy = (rules: object[], action = "ALLOW", annotations = {}) => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: action.toLowerCase(), namespace: "default", annotations },
  spec: { action, rules },
});
type Policy = ReturnType<typeof policy>;
const compiled = (policies: readonly Policy[]) =>
  compileAuthorization(
    policies.map(({ metadata, spec }) => ({ ...metadata, title: metadata.name, spec })) as never,
    WORKLOAD as never,
    { rootNamespace: "istio-system", trustDomain: "lab" },
  );

/** Also requires that the data path, the session and `explain` agree. */
function allows(caller: Caller, ...policies: Policy[]): boolean {
  const authorization = compiled(policies);
  const { allowed } = authorizeConnection(authorization, caller, destination);
  expect(authorizeUser(authorization, portOf("tcp"), { caller, destination }).allowed).toBe(
    allowed,
  );
  const input = { caller, destination, request: undefined, missing: () => undefined };
  const { verdict } = explain({ ...WORKLOAD, authorization }, portOf("tcp"), input);
  expect(verdict).toBe(allowed ? "allowed" : "denied");
  return allowed;
}

describe("a user", () => {
  test("is denied without an ALLOW policy", () => {
    expect(allows(ann())).toBe(false);
    expect(allows(ann(), policy([named("group:other")], "DENY"))).toBe(false);
  });

  test.each([
    {},
    named("*"),
    named("user:*"),
    named("group:a*"),
    named("*/ns/default/sa/shop"),
    from({ namespaces: ["default"] }),
    from({ serviceAccounts: ["shop"] }),
    from({ notNamespaces: ["x"] }),
    from({ notPrincipals: ["user:bob"] }),
    from({ ipBlocks: ["10.0.0.0/8"] }),
    from({ principals: [ANN], ipBlocks: ["192.0.2.0/24"] }, { principals: ["*"] }),
    from({ principals: ["group:dba"], notPrincipals: [ANN] }),
    from({ principals: [ANN], notPrincipals: ["group:dba"] }),
    { when: [{ key: "source.principal", values: [ANN] }] },
  ])("is not admitted by %j", (rule) => {
    expect(allows(ann(), policy([rule]))).toBe(false);
  });

  test.each([ANN, "group:dba"])("is admitted as %s, also among indexed rules", (name) => {
    const others = Array.from({ length: 200 }, (_, i) => named(`user:other${i}`));
    expect(allows(ann(), policy([named(name)]))).toBe(true);
    expect(allows(ann(), policy([...others, named(name)]))).toBe(true);
    expect(allows(ann(), policy([named(ANN)]), policy([...others, named(name)], "DENY"))).toBe(
      false,
    );
    expect(allows(SHOP, policy([named(name)]))).toBe(false);
  });

  test.each([
    {},
    named("*"),
    named("user:*"),
    named("group:d*"),
    from({ notNamespaces: ["default"] }),
    { when: [{ key: "source.principal", values: ["group:dba"] }] },
  ])("is denied by the DENY rule %j", (rule) => {
    expect(allows(ann(), policy([named(ANN)]), policy([rule], "DENY"))).toBe(false);
  });
});

describe("a policy with an expiry", () => {
  const grant = policy([named("group:dba")], "ALLOW", { [EXPIRES]: NOON });

  test("admits its users until that time, and never opens the workload", () => {
    expect(allows(ann(Date.parse(NOON) - 1), grant)).toBe(true);
    expect(allows(ann(Date.parse(NOON)), grant)).toBe(false);
    expect(allows({ ...ann(), wallMs: undefined }, grant)).toBe(false);
    expect(allows(SHOP, grant)).toBe(false);
  });

  test("ends the tunnels to an HTTP port, although another rule still allows some requests", () => {
    const status = policy([{ ...named(ANN), to: [{ operation: { paths: ["/status"] } }] }]);
    const [before, after] = [0, Date.parse(NOON)].map((wallMs) => {
      const call = { caller: ann(wallMs), destination };
      const access = authorizeUser(compiled([status, grant]), portOf("http"), call);
      return access.allowed ? access.conditions : [];
    }) as [string[], string[]];
    expect(after).toHaveLength(1);
    expect([isNarrower(after, before), isNarrower(before, after)]).toEqual([true, false]);
  });
});

test.each([
  [policy([named("user:*")]), "only by name"],
  [policy([named("user:two words")]), "whoami"],
  [policy([from({ principals: ["group:dba"], namespaces: ["a"] })]), "a source of its own"],
  [policy([named("group:dba", "*/sa/shop")], "ALLOW", { [EXPIRES]: NOON }), "may match workloads"],
  [policy([{}], "ALLOW", { [EXPIRES]: NOON }), "may match workloads"],
  [policy([named("user:ann")], "DENY", { [EXPIRES]: NOON }), "ALLOW policies only"],
  ...["1h", "2030-01-31T12:00:00", "2030-02-30T12:00:00Z", "2030-01-31T25:00:00Z"].map(
    (time): [Policy, string] => [policy([], "ALLOW", { [EXPIRES]: time }), "a time with a zone"],
  ),
])("validation rejects %j", (document, advice) => {
  expect(checkResource(document).problems).toMatchObject([
    { severity: "error", reason: expect.stringContaining(advice) },
  ]);
});
