// Fixed and random policies and requests, shared by the tests of authorization and of `explain`.

import fc from "fast-check";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import { authorizeConnection, authorizeRequest } from "#agent/policy/authz/authorize.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { compileAuthorization } from "#agent/policy/compile/workloads/authorization.ts";
import {
  type CalledWorkload,
  type ExplainInput,
  findUnrecorded,
} from "#agent/policy/explain/explain-input.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import { headerReader } from "#agent/policy/request-view.ts";

export const PORT: InboundPort = {
  appAddress: "10.0.0.5",
  appPort: 9080,
  protocol: "http",
  mtls: "permissive",
  trustedProxies: 1,
  services: [],
};
export const STRICT: InboundPort = {
  ...PORT,
  mtls: "strict",
  mtlsBy: { policy: "istio-system/default", path: "spec.mtls.mode", selects: false },
};
export const PAGE: Caller = {
  identity: "spiffe://lab/ns/default/sa/productpage",
  address: "10.0.0.1",
};
export const CURL: Caller = { identity: "spiffe://lab/ns/shop/sa/curl", address: "10.0.0.2" };
export const PLAINTEXT_CLIENT: Caller = { identity: undefined, address: "192.0.2.9" };

export type Policies = Record<string, AuthorizationPolicySpec>;

const providerNamed = (name: string, failsOpen: boolean): ExtAuthzProvider => ({
  name,
  failsOpen,
  host: "gate.default.mesh",
  port: 9000,
  timeoutMs: 1_000,
  statusOnError: 403,
  form: "http",
  pathPrefix: "",
  includedHeaders: [],
  added: [["x-asked-as", name]],
  toUpstreamOnAllow: [],
  toClientOnAllow: [],
  toClientOnDeny: [],
});
/** The declared ext_authz providers. A CUSTOM policy may also name an undeclared one. */
export const PROVIDERS = [providerNamed("gate", false), providerNamed("open", true)];
const MESH = {
  rootNamespace: "istio-system",
  trustDomain: "lab",
  extAuthzProviders: new Map(PROVIDERS.map((one) => [one.name, one])),
};

/** A policy whose name ends with this is a dry-run policy. */
export const DRY_RUN_NAME = "-dry-run";

export const workloadWith = (policies: Policies): CalledWorkload => ({
  name: "reviews-v1",
  namespace: "default",
  identity: "spiffe://lab/ns/default/sa/reviews",
  labels: { app: "reviews" },
  authorization: compiled(policies),
});

export function compiled(policies: Policies): Authorization {
  const rules = Object.entries(policies).map(([title, spec]) => {
    const [namespace = "", name = ""] = title.split("/");
    const annotations = name.endsWith(DRY_RUN_NAME) ? { "istio.io/dry-run": "true" } : {};
    return { name, namespace, labels: {}, annotations, title, spec };
  });
  const backs = [
    { kind: "Service", name: "reviews", ports: [PORT.appPort], hosts: ["reviews"] },
    { kind: "Service", name: "ratings", ports: [1], hosts: ["ratings"] },
  ] as const;
  const workload = { namespace: "default", labels: { app: "reviews" }, backs };
  return compileAuthorization(rules, workload, MESH);
}

export const request = (
  parts: Partial<RequestView> & { headers?: Record<string, string> } = {},
) => ({
  method: "GET",
  path: "/reviews/1",
  authority: "reviews:9080",
  scheme: "http",
  ...headerReader(Object.entries(parts.headers ?? {})),
  ...parts,
});

export const OPAQUE = "an opaque connection";

export const explainQuery = (
  caller: Caller,
  view: RequestView | typeof OPAQUE = request(),
  notRecorded?: readonly string[],
): ExplainInput => ({
  caller,
  destination: reachedPort(PORT),
  request: view === OPAQUE ? undefined : view,
  serverName: view === OPAQUE ? "blue" : undefined,
  ...(notRecorded &&
    view !== OPAQUE && {
      missing: (attribute) =>
        findUnrecorded(
          attribute,
          { inspected: ["x-team", "x-forwarded-for", ...notRecorded], notRecorded },
          reachedPort(PORT),
        ),
    }),
});

const some = <T>(value: fc.Arbitrary<T>) => fc.option(value, { nil: undefined });
const someOf = (...values: string[]) =>
  some(fc.array(fc.constantFrom(...values), { minLength: 1, maxLength: 2 }));
const principals = someOf("*", "*/sa/curl", "lab/ns/default/*", "cluster.local/ns/shop/sa/curl");
const blocks = someOf("10.0.0.0/31", "192.0.2.9", "::/0", "10.0.0.2/32");
/** Keeps only a few fields, because otherwise hardly any source would match. */
const sparse = <T extends object>(all: fc.Arbitrary<T>): fc.Arbitrary<Partial<T>> =>
  fc.tuple(all, fc.array(fc.nat(), { minLength: 1, maxLength: 3 })).map(([full, chosen]) => {
    const given = Object.entries(full).filter(([, value]) => value !== undefined);
    const picked = chosen.flatMap((nth) => [given[nth % given.length] ?? []]);
    return Object.fromEntries(picked.filter((one) => one.length > 0)) as Partial<T>;
  });
const source = fc.record({
  principals,
  notPrincipals: principals,
  namespaces: someOf("default", "sh*", "*", "d*f*t"),
  notNamespaces: someOf("shop", "x", "*h*"),
  serviceAccounts: someOf("productpage", "shop/curl"),
  notServiceAccounts: someOf("default/productpage", "curl"),
  trustDomains: someOf("cluster.local", "lab", "other", "l*"),
  notTrustDomains: someOf("other", "*"),
  ipBlocks: blocks,
  notIpBlocks: blocks,
  requestPrincipals: someOf("*", "idp/*", "*/bob"),
  notRequestPrincipals: someOf("*", "idp/alice"),
  remoteIpBlocks: blocks,
  notRemoteIpBlocks: blocks,
});
const operation = fc.record({
  hosts: someOf("reviews:*", "other", "*"),
  notHosts: someOf("other"),
  ports: someOf("9080", "1"),
  notPorts: someOf("9080", "1"),
  methods: someOf("GET", "POST", "P*"),
  notMethods: someOf("DELETE"),
  paths: someOf("/reviews/*", "*/1", "/admin", "/reviews/{*}", "/{**}/1"),
  notPaths: someOf("/reviews/2", "/{*}"),
});
const condition = fc.record({
  key: fc.constantFrom(
    "request.headers[x-team]",
    "request.headers[:authority]",
    "source.namespace",
    "source.serviceAccount",
    "source.trustDomain",
    "source.principal",
    "destination.port",
    "connection.sni",
    "request.auth.principal",
    "request.auth.claims[team]",
  ),
  values: someOf("*", "blue", "9080", "default", "OTHER", "shop/curl", "lab"),
  notValues: someOf("red", "shop", "reviews*"),
});
const addressCondition = fc.record({
  key: fc.constantFrom("source.ip", "remote.ip", "destination.ip"),
  values: blocks,
  notValues: someOf("10.0.0.5", "192.0.2.0/24"),
});
const list = <T>(one: fc.Arbitrary<T>) => some(fc.array(one, { minLength: 1, maxLength: 2 }));
/** Few kinds are CUSTOM, so that the mesh's own engine decides most cases. */
const KINDS = [
  ...(["ALLOW", "DENY", "AUDIT"] as const).flatMap((action) => new Array(4).fill({ action })),
  ...["gate", "open", "gone"].map((name) => ({ action: "CUSTOM", provider: { name } })),
] as readonly Pick<AuthorizationPolicySpec, "action" | "provider">[];
const CUSTOM_KINDS = KINDS.filter(({ action }) => action === "CUSTOM");
const policyParts = fc.record({
  targetRefs: fc.constantFrom(
    ...new Array<undefined>(12).fill(undefined),
    ...["reviews", "ratings", "other"].map((name) => [{ kind: "Service" as const, name }]),
  ),
  rules: some(
    fc.array(
      fc.record({
        from: list(sparse(source).map((one) => ({ source: one }))),
        to: list(operation.map((one) => ({ operation: one }))),
        when: list(fc.oneof(condition, addressCondition)),
      }),
      { maxLength: 3 },
    ),
  ),
});
/** At most three policies, because otherwise hardly anything would match. */
const policiesOf = (
  kinds: typeof KINDS,
  parts: fc.Arbitrary<AuthorizationPolicySpec>,
): fc.Arbitrary<Policies> =>
  fc
    .dictionary(
      fc.constantFrom("default/a", "default/b", "istio-system/c", `default/d${DRY_RUN_NAME}`),
      fc.tuple(parts, fc.constantFrom(...kinds)).map(([spec, kind]) => ({ ...spec, ...kind })),
      { maxKeys: 3 },
    )
    .map((all) => JSON.parse(JSON.stringify(all)) as Policies);
/** Broad rules that match many requests. Half of the policies built from them are CUSTOM. */
const broadParts = fc.record({
  rules: fc.array(fc.record({ to: list(sparse(operation).map((one) => ({ operation: one }))) }), {
    minLength: 1,
    maxLength: 2,
  }),
});
export const extAuthzPolicies = policiesOf(
  [...KINDS, ...CUSTOM_KINDS, ...CUSTOM_KINDS, ...CUSTOM_KINDS],
  fc.oneof(policyParts, broadParts, broadParts),
);
export const policies = fc.oneof(
  { weight: 6, arbitrary: policiesOf(KINDS, policyParts) },
  { weight: 1, arbitrary: extAuthzPolicies },
);
export const caller = fc.constantFrom(PAGE, CURL, PLAINTEXT_CLIENT);
export const anyRequest: fc.Arbitrary<RequestView | typeof OPAQUE> = fc.option(
  fc
    .record({
      method: fc.constantFrom("GET", "POST", "DELETE", "*"),
      path: fc.constantFrom("/reviews/1", "/reviews/2?x=/admin", "/admin", "/a*"),
      authority: fc.constantFrom("reviews:9080", "Other", ""),
      headers: fc.constantFrom(
        {},
        { "x-team": "blue" },
        { "x-team": "red" },
        { "x-team": "" },
        { "x-forwarded-for": "192.0.2.9" },
      ),
      user: fc.constantFrom(undefined, { claims: { iss: "idp", sub: "alice", team: ["blue"] } }),
    })
    .map(request),
  { nil: OPAQUE as typeof OPAQUE },
);

export const engineDecision = (
  authorization: Authorization,
  { caller, destination, request, serverName }: ExplainInput,
) =>
  request === undefined
    ? authorizeConnection(authorization, caller, destination, serverName)
    : authorizeRequest(authorization, caller, destination, request);
