// One host with workloads, random policies for them, and the requests that these allow. Used by
// tests of fail-closed forms.
import fc from "fast-check";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { DRY_RUN } from "#agent/api/schema/policy-values.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import {
  authorizeConnection,
  authorizeRequest,
  matchesOperations,
} from "#agent/policy/authz/authorize.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { routeHttp } from "#agent/policy/lookup/match-route.ts";
import { Tables } from "#agent/policy/lookup/tables.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { CURL, PAGE, PLAINTEXT_CLIENT, request } from "./policy-calls.ts";

const NAMESPACES = ["default", "istio-system"];
const documentOf = (
  kind: string,
  spec: unknown,
  name = "a",
  namespace = "default",
  labels: Record<string, string> = {},
): ResourceDocument => ({
  apiVersion: VERSIONS[kind] ?? "security.istio.io/v1",
  kind,
  metadata: { name, namespace, labels },
  spec: JSON.parse(JSON.stringify(spec)),
});
const VERSIONS: Record<string, string> = {
  DestinationRule: "networking.istio.io/v1",
  VirtualService: "networking.istio.io/v1",
  RateLimit: "ironmesh.dev/v1",
  Workload: "ironmesh.dev/v1",
};

const WORKLOADS = ["reviews", "ratings"].map((name) =>
  documentOf(
    "Workload",
    {
      hosts: ["vm1"],
      serviceAccount: name,
      process: { user: name },
      services: [{ name, ports: [9080, 9081].map((port) => ({ port, protocol: "HTTP" })) }],
    },
    name,
    "default",
    { app: name },
  ),
);
const SERVICES: CatalogService[] = ["reviews", "ratings"].map((name, i) => ({
  host: `${name}.default.mesh`,
  name,
  namespace: "default",
  vip4: `240.240.0.${i + 1}`,
  vip6: `2001:2::${i + 1}`,
  ports: [9080, 9081].map((port) => ({ port, name: "", protocol: "HTTP" })),
}));
/** One endpoint with an agent and one without, each in a version of its own. */
const ENDPOINTS = new Map(
  SERVICES.map(({ host, name }, i) => [
    host,
    [true, false].map((hasAgent) => ({
      address: `10.0.${i}.${hasAgent ? 1 : 2}`,
      host: "vm1",
      workload: name,
      namespace: "default",
      serviceAccount: name,
      labels: { version: hasAgent ? "v1" : "v2" },
      weight: 1,
      ports: [9080, 9081].map((port) => ({ port, targetPort: port })),
      hasAgent,
    })),
  ]),
);

export const hostOf = (
  resources: readonly ResourceDocument[],
  services: readonly CatalogService[] = [],
): Snapshot =>
  compile({
    epoch: 1,
    version: 1,
    mesh: { trustDomain: "lab", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
    host: { name: "vm1", addresses: ["10.0.0.1"] },
    resources: [...WORKLOADS, ...resources],
    services: [...SERVICES, ...services],
    endpoints: ENDPOINTS,
    slots: new SlotAllocator(0, 5_000).draft(),
    ports: new PortAllocator().draft(),
  }).snapshot;

/** Clients by name. A client without an identity connects in plaintext. */
const CALLERS = { page: PAGE, curl: CURL, stranger: PLAINTEXT_CLIENT };
const REQUESTS: { readonly [name: string]: RequestView | undefined } = {
  opaque: undefined,
  get: request(),
  post: request({ method: "POST", path: "/admin" }),
  blue: request({ headers: { "x-team": "blue" } }),
  alice: request({ user: { claims: { iss: "idp", sub: "alice", aud: "a", team: ["blue"] } } }),
};

const isAllowed = (
  authorization: Authorization,
  caller: Caller,
  view: RequestView | undefined,
  port: number,
): boolean =>
  view === undefined
    ? authorizeConnection(authorization, caller, { port, address: "10.0.0.1" }).allowed
    : authorizeRequest(authorization, caller, { port, address: "10.0.0.1" }, view).allowed;

/** One line for each allowed combination of client, request, workload and port. */
export const admitted = ({ workloads }: Snapshot): string[] =>
  workloads.flatMap(({ name, ports, authorization }) =>
    ports.flatMap(({ appPort, mtls }) =>
      Object.entries(CALLERS)
        .filter(([, { identity }]) => identity !== undefined || mtls !== "strict")
        .flatMap(([client, caller]) =>
          Object.entries(REQUESTS)
            .filter(([, view]) => isAllowed(authorization, caller, view, appPort))
            .map(([what]) => `${client} ${what} ${name}:${appPort}`),
        ),
    ),
  );

/** For each rate limit of each workload: the requests that it counts, its rate, and its keys. */
export const limitsOf = ({ workloads }: Snapshot) =>
  workloads.flatMap(({ name, rateLimits = [] }) =>
    rateLimits.map(({ to, byIdentity, byAddress, byHeader, requests, perMs, burst, ...limit }) => ({
      name: `${name} ${limit.name.split(":")[0]}`,
      counted: [9080, 9081].flatMap((port) =>
        Object.entries(REQUESTS).flatMap(([what, view]) =>
          matchesOperations(to, PAGE, { port, address: "10.0.0.1" }, view) ? `${what} ${port}` : [],
        ),
      ),
      perMs: requests / perMs,
      burst,
      apart: [
        ...(byIdentity ? ["identity"] : []),
        ...(byAddress ? ["address"] : []),
        ...(byHeader === undefined ? [] : [byHeader]),
      ],
    })),
  );

/** Endpoints that are dialled in plaintext, by cluster. */
export const inPlaintext = ({ clusters, endpoints }: Snapshot): string[] =>
  clusters.flatMap(({ name, endpoints: indices }) =>
    indices.flatMap((index) =>
      endpoints[index]?.mesh === undefined ? `${name} ${endpoints[index]?.id}` : [],
    ),
  );

/**
 * The requests that match a route of the service's VirtualService, split into forwarded ones and
 * direct responses.
 */
export const routed = (snapshot: Snapshot): { forwarded: string[]; answered: string[] } => {
  const tables = new Tables(snapshot);
  const port = snapshot.services.find(({ name }) => name === "reviews")?.ports[0];
  const found = { forwarded: [] as string[], answered: [] as string[] };
  for (const client of [undefined, 0, 1])
    for (const [what, view] of Object.entries(REQUESTS)) {
      if (view === undefined || port === undefined) continue;
      const action = routeHttp(tables, client, port, view)?.action.is;
      if (action !== undefined)
        found[action === "forward" ? "forwarded" : "answered"].push(`${client} ${what}`);
    }
  return found;
};

const some = <T>(value: fc.Arbitrary<T>) => fc.option(value, { nil: undefined });
const pick = <T>(...values: T[]) => fc.constantFrom(...values);
const someOf = (...values: string[]) =>
  some(fc.array(pick(...values), { minLength: 1, maxLength: 2 }));
const list = <T>(one: fc.Arbitrary<T>) => fc.array(one, { minLength: 1, maxLength: 2 });
const selector = some(pick({ matchLabels: { app: "reviews" } }, { matchLabels: { app: "x" } }, {}));

/** Keeps only mappings with at least one field, because an empty one is invalid. */
const filled = <T extends object>(value: fc.Arbitrary<T>) =>
  value.filter((given) => Object.values(given).some((inner) => inner !== undefined));
const source = filled(
  fc.record({
    principals: someOf("*", "lab/ns/default/*"),
    notPrincipals: someOf("*", "*/sa/curl"),
    namespaces: someOf("default", "shop"),
    notNamespaces: someOf("shop"),
    serviceAccounts: someOf("productpage", "shop/curl"),
    notServiceAccounts: someOf("default/productpage"),
    trustDomains: someOf("cluster.local", "other"),
    notTrustDomains: someOf("other", "*"),
    ipBlocks: someOf("10.0.0.0/31", "192.0.2.9"),
    notIpBlocks: someOf("10.0.0.2/32"),
    remoteIpBlocks: someOf("10.0.0.0/31", "192.0.2.9"),
    notRemoteIpBlocks: someOf("10.0.0.2/32"),
    requestPrincipals: someOf("*", "idp/*"),
    notRequestPrincipals: someOf("*", "*/bob"),
  }),
);
const operation = filled(
  fc.record({
    hosts: someOf("reviews:*", "other"),
    notHosts: someOf("other"),
    ports: someOf("9080", "1"),
    notPorts: someOf("9080", "1"),
    methods: someOf("GET", "P*"),
    notMethods: someOf("POST"),
    paths: someOf("/reviews/*", "/admin", "/reviews/{*}"),
    notPaths: someOf("/admin", "/{**}/1"),
  }),
);
const condition = fc
  .tuple(
    pick(
      ["request.headers[x-team]", "blue"],
      ["request.headers[:authority]", "reviews:*"],
      ["source.ip", "10.0.0.1"],
      ["remote.ip", "10.0.0.1"],
      ["destination.ip", "10.0.0.1"],
      ["source.serviceAccount", "shop/curl"],
      ["source.trustDomain", "lab"],
      ["source.namespace", "default"],
      ["source.principal", "lab/ns/shop/*"],
      ["destination.port", "9080"],
      ["connection.sni", "blue"],
      ["request.auth.principal", "idp/alice"],
      ["request.auth.audiences", "*"],
      ["request.auth.presenter", "web"],
      ["request.auth.claims[team]", "blue"],
    ),
    pick("values", "notValues"),
  )
  .map(([[key = "", value = ""], name]) => ({ key, [name]: [value] }));
const rule = fc.record({
  from: some(list(source.map((one) => ({ source: one })))),
  to: some(list(operation.map((one) => ({ operation: one })))),
  when: some(list(condition)),
});
const mode = fc.record({ mode: some(pick("UNSET", "DISABLE", "PERMISSIVE", "STRICT")) });
const limit = fc.record({
  name: fc.constant("a"),
  to: some(list(operation.map((one) => ({ operation: one })))),
  by: some(pick({ identity: true }, { header: "x-team" }, { identity: true, header: "x-team" })),
  requests: pick(1, 50),
  per: some(pick("1m", "1h")),
  burst: some(pick(2, 90)),
});
const policy = filled(
  fc.record({
    tls: some(fc.record({ mode: pick("DISABLE", "ISTIO_MUTUAL") })),
    loadBalancer: some(fc.constant({ simple: "RANDOM" })),
  }),
);
const trafficPolicy = fc.record({
  tls: some(fc.record({ mode: pick("DISABLE", "ISTIO_MUTUAL") })),
  portLevelSettings: some(list(policy.map((one) => ({ port: { number: 9080 }, ...one })))),
});

const text = pick({ exact: "GET" }, { prefix: "/reviews" }, { regex: "reviews.*" });
const named = some(pick({ "x-team": {} }, { "x-team": { exact: "blue" } }));
const match = fc.record({
  name: some(fc.constant("m")),
  uri: some(text),
  ignoreUriCase: some(fc.boolean()),
  scheme: some(pick({ exact: "http" }, { exact: "https" })),
  method: some(text),
  authority: some(text),
  headers: named,
  withoutHeaders: named,
  queryParams: some(pick({ a: {} })),
  port: some(pick(9080, 9081)),
  sourceLabels: some(pick({ app: "reviews" })),
  sourceNamespace: some(pick("default", "shop")),
  gateways: some(fc.constant(["mesh"])),
});
const action = pick(
  { route: [{ destination: { host: "ratings" } }] },
  { directResponse: { status: 403 } },
);

const serviceNamed = (name: string) => ({ kind: "Service", name });

const SPECS = {
  /** A single route, so that a request that it does not match matches no route. */
  VirtualService: fc
    .tuple(list(match), action)
    .map(([matches, does]) => ({ hosts: ["reviews"], http: [{ match: matches, ...does }] })),
  AuthorizationPolicy: fc
    .record({
      chosen: fc.oneof(
        fc.record({ selector }),
        fc.record({ targetRefs: list(pick("reviews", "ratings", "x").map(serviceNamed)) }),
      ),
      action: some(pick("ALLOW", "DENY", "AUDIT")),
      rules: some(fc.array(rule, { maxLength: 3 })),
    })
    .map(({ chosen, ...rest }) => ({ ...chosen, ...rest })),
  PeerAuthentication: fc.oneof(
    fc.record({ selector, mtls: some(mode) }),
    fc.record({
      selector: fc.constant({ matchLabels: { app: "reviews" } }),
      mtls: some(mode),
      portLevelMtls: fc.record({ 9080: mode }),
    }),
  ),
  RateLimit: fc.record({ selector, limits: list(limit) }),
  DestinationRule: fc.record({
    host: pick("reviews", "ratings", "*.default.mesh"),
    trafficPolicy: some(trafficPolicy),
    subsets: some(
      list(
        fc.record({
          name: fc.constant("v1"),
          labels: some(pick({ version: "v1" }, { version: "v2" })),
          trafficPolicy: some(trafficPolicy),
        }),
      ),
    ),
  }),
};

/**
 * Random documents of these kinds with distinct names, in the workloads' namespace or the root
 * namespace.
 */
export const documentsOf = (...kinds: (keyof typeof SPECS)[]): fc.Arbitrary<ResourceDocument[]> =>
  fc
    .array(
      pick(...kinds).chain((kind) =>
        fc.tuple(
          fc.constant(kind),
          SPECS[kind] as fc.Arbitrary<unknown>,
          pick(...NAMESPACES),
          pick(false, false, false, kind === "AuthorizationPolicy"),
        ),
      ),
      { minLength: 1, maxLength: 3 },
    )
    .map((all) =>
      all.map(([kind, spec, of, isDryRun], i) => {
        const document = documentOf(kind, spec, `n${i}`, of);
        const annotations = { [DRY_RUN]: "true" };
        return isDryRun
          ? { ...document, metadata: { ...document.metadata, annotations } }
          : document;
      }),
    );
