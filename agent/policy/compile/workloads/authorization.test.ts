// Tests compiling AuthorizationPolicies for one workload.
import { expect, test } from "bun:test";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import { compileAuthorization } from "./authorization.ts";
import type { ServedListener } from "./policy-targets.ts";

const MESH = { rootNamespace: "istio-system", trustDomain: "mesh.local" };
const WORKLOAD = { namespace: "default", labels: { app: "reviews" } };

const policy = (name: string, spec: AuthorizationPolicySpec, dryRun?: string) => ({
  name,
  namespace: "default",
  labels: {},
  annotations: dryRun === undefined ? undefined : { "istio.io/dry-run": dryRun },
  title: name,
  spec,
});
const compiled = (...policies: ReturnType<typeof policy>[]) =>
  compileAuthorization(policies, WORKLOAD, MESH);

test("a bare service account belongs to the policy's namespace, also in the root namespace", () => {
  const named = policy("a", {
    rules: [
      {
        from: [{ source: { serviceAccounts: ["curl", "shop/curl"] } }],
        when: [{ key: "source.serviceAccount", notValues: ["x"] }],
      },
    ],
  });
  const [own] = compiled(named).allow;
  expect(own?.rules[0]).toMatchObject({
    from: [{ serviceAccounts: ["default/curl", "shop/curl"] }],
    when: [{ notValues: ["default/x"] }],
  });
  const [root] = compiled({ ...named, namespace: "istio-system" }).allow;
  expect(root?.rules[0]?.from).toEqual([{ serviceAccounts: ["istio-system/curl", "shop/curl"] }]);
});

test("a policy for services applies to the backing workload's ports, in its own namespace only", () => {
  const at = (kind: "Service" | "ServiceEntry", name: string) =>
    policy(name, { targetRefs: [{ kind, name }], rules: [] });
  const backs = [
    { kind: "Service", name: "reviews", ports: [9080, 9081], hosts: ["reviews.mesh"] },
    { kind: "ServiceEntry", name: "outside", ports: [80], hosts: ["out"] },
  ] as const;
  const some = [at("Service", "reviews"), at("Service", "outside"), at("ServiceEntry", "outside")];
  expect(compileAuthorization(some, { ...WORKLOAD, backs }, MESH).allow).toEqual([
    { policy: "default/reviews", ports: [9080, 9081], services: ["reviews.mesh"], rules: [] },
    { policy: "default/outside", ports: [80], services: ["out"], rules: [] },
  ]);
  const root = some.map((one) => ({ ...one, namespace: "istio-system" }));
  expect(compileAuthorization(root, { ...WORKLOAD, backs }, MESH).allow).toEqual([]);
});

test("a policy with an unknown target applies to its namespace and to gateways of all namespaces", () => {
  const closed = policy("a", JSON.parse('{"targetRefs": [{}], "rules": []}'));
  const guards = (namespace: string, serves: readonly ServedListener[] = []): boolean =>
    compileAuthorization([closed], { ...WORKLOAD, namespace, serves }, MESH).allow.length > 0;
  expect(guards("default")).toBe(true);
  expect(guards("edge")).toBe(false);
  expect(guards("edge", [{ port: 80, hosts: ["*"] }])).toBe(true);
});

test("if trailing slashes are ignored, a path pattern matches both forms, and a subtree pattern matches its root", () => {
  const paths = ["/admin", "/a/", "*/b", "/c*", "/", "/d/{*}", "/e/{**}", "/f/*", "/*"];
  const all = policy("a", { rules: [{ to: [{ operation: { paths, notPaths: ["/x"] } }] }] });
  const { allow } = compileAuthorization([all], WORKLOAD, { ...MESH, ignoresTrailingSlash: true });
  expect(allow[0]?.rules[0]?.to).toEqual([
    {
      paths: [
        "/admin",
        "/admin/",
        "/a/",
        "/a",
        "*/b",
        "*/b/",
        "/c*",
        "/",
        "/d/{*}",
        "/d/{*}/",
      ].concat("/e/{**}", "/e", "/f/*", "/f", "/*"),
      notPaths: ["/x", "/x/"],
    },
  ]);
});

test("cluster.local is an alias for the mesh's trust domain", () => {
  const source = { trustDomains: ["cluster.local", "other"], principals: ["cluster.local/*"] };
  const [only] = compiled(policy("a", { rules: [{ from: [{ source }] }] })).allow;
  expect(only?.rules[0]?.from).toEqual([
    { trustDomains: ["mesh.local", "other"], principals: ["mesh.local/*"] },
  ]);
});

test("AUDIT policies are compiled separately, and are dropped as dry runs", () => {
  const audits = policy("a", { action: "AUDIT", rules: [{}] });
  const rules = [{ from: [], to: [], when: [] }];
  expect(compiled(audits)).toEqual({
    deny: [],
    allow: [],
    audit: [{ policy: "default/a", rules }],
  });
  expect(compiled({ ...audits, annotations: { "istio.io/dry-run": "true" } })).toEqual({
    deny: [],
    allow: [],
  });
});

test("a dry-run policy is not enforced, and is compiled together with the enforced ones for comparison", () => {
  const rules = [{ from: [], to: [], when: [] }];
  const [allow, deny] = [
    { policy: "default/a", rules },
    { policy: "default/d", rules },
  ];
  const allowed = policy("a", { rules: [{}] });
  const denied = (dryRun: string) => policy("d", { action: "DENY", rules: [{}] }, dryRun);
  expect(compiled(allowed, denied("true"))).toEqual({
    deny: [],
    allow: [allow],
    dryRun: { deny: [deny], allow: [allow] },
  });
  expect(compiled(allowed, denied("T"))).toHaveProperty("dryRun");
  expect(compiled(allowed, denied("false"))).toEqual({ deny: [deny], allow: [allow] });
});
