// The resources that a seed can choose, and what the users' pages promise for each. Every kind needs
// a row, so a new kind does not compile until it has variants, or a reason to have none.
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import {
  AUTHORIZER_PORT,
  type Call,
  GATEWAY_PORT_OFFSET,
  PORTS,
  PROTOCOLS,
  type Protocol,
} from "./calls.ts";
import { ISSUER, JWKS } from "./traffic/fields.ts";

/** Without any of the optional fields, a variant must change no call's outcome. */
export interface Variant {
  readonly spec: object;
  /** These calls must not reach the app. */
  denies?(call: Call): boolean;
  /** These calls may fail. */
  breaks?(call: Call): boolean;
  /** These calls may wait for a server that the policy needs. */
  waits?(call: Call): boolean;
  readonly isStrict?: true;
  /** Calls to the machine without an agent may fail. No other field applies to them. */
  readonly blocksEgress?: true;
  readonly probes?: true;
  /** Open flows follow the hash. */
  readonly hashes?: true;
  /** A request cannot use every endpoint. */
  readonly usesSubsets?: true;
  /** A failed endpoint stays unused for a while. */
  readonly ejects?: true;
  /** A timeout or a limit can fail the calls that wait in an outage. */
  readonly timesOut?: true;
  /** A mesh-wide limit of HTTP and gRPC requests. */
  readonly quota?: { readonly perSecond: number; readonly burst: number };
}

const web = { selector: { matchLabels: { app: "web" } } };
const edge = { selector: { matchLabels: { app: "edge" } } };
const is = (as: string) => (call: Call) => call.flow.client.as === as;
export const isRequest = ({ flow }: Call): boolean =>
  ["http", "grpc"].includes(flow.client.protocol) && !(flow.transport === "stream" && flow.last);
const isGrpcStream = ({ flow }: Call): boolean =>
  flow.client.protocol === "grpc" && flow.transport === "stream";
/** Its request can take several seconds. */
export const isLong = (call: Call): boolean =>
  isGrpcStream(call) || (isRequest(call) && call.pauseMs > 2_000);
const isAdmin = ({ behavior }: Call): boolean => behavior === "admin";
const isOnHttpPort = ({ flow }: Call): boolean => flow.client.protocol === "http";
const denyRequests = (operation: object, ports = [PORTS.http, PORTS.grpc]) => ({
  ...web,
  action: "DENY",
  rules: [{ to: [{ operation: { ...operation, ports: ports.map(String) } }] }],
});
const extensionProviders = [
  {
    name: "app",
    envoyExtAuthzHttp: {
      service: "authorizer.default.mesh",
      port: AUTHORIZER_PORT,
      includeRequestHeadersInCheck: ["x-call"],
      includeRequestBodyInCheck: { maxRequestBytes: 1_024, allowPartialMessage: true },
    },
  },
];
const ports = PROTOCOLS.map((name) => ({ name, port: PORTS[name], protocol: name.toUpperCase() }));
const app = (version: string, ...services: object[]) => ({
  serviceAccount: "web",
  process: { user: "web" },
  hostSelector: { matchLabels: { web: version } },
  services: [
    { name: "web", ports },
    { name: "authorizer", ports: [{ port: AUTHORIZER_PORT, protocol: "HTTP" }] },
    ...services,
  ],
});
/** The machine without an agent. */
export const OUTSIDE = "198.18.0.2";
const principals = (...users: string[]) => [
  { source: { principals: users.map((user) => `*/ns/default/sa/${user}`) } },
];
const subsets = ["v1", "v2"].map((name) => ({ name, labels: { version: name } }));
const traffic = (trafficPolicy?: object): Variant => ({
  spec: { host: "web", subsets, trafficPolicy },
});
const to = (subset?: string) => ({ destination: { host: "web", subset } });
const routes = (...http: object[]): Variant => ({ spec: { hosts: ["web"], http } });
const gatewayRoute = (protocol: Protocol, rule = {}): Variant => ({
  spec: {
    parentRefs: [{ name: "web", sectionName: protocol }],
    rules: [{ backendRefs: [{ name: "web", port: PORTS[protocol] }], ...rule }],
  },
});
const LUA =
  'function envoy_on_request(handle) if handle:headers():get("content-length") then handle:body() end handle:headers():replace("x-lua", "1") end';
const rollout = { from: { host: "web", subset: "v1" }, to: { host: "web", subset: "v2" } };

/** Each kind has one resource, named `web`. A variant named `base` exists from the start, and is never deleted. */
const TABLE: Record<Kind, Readonly<Record<string, Variant>> | string> = {
  Workload: {
    base: { spec: app("v1") },
    "more-ports": {
      spec: app("v1", { name: "unused", ports: [{ port: 6_000, protocol: "TCP" }] }),
    },
    probe: {
      spec: { ...app("v1"), probe: { httpGet: { port: AUTHORIZER_PORT }, periodSeconds: 2 } },
      probes: true,
    },
  },
  PeerAuthentication: {
    strict: { spec: { ...web, mtls: { mode: "STRICT" } }, isStrict: true, denies: is("plaintext") },
    permissive: { spec: { ...web, mtls: { mode: "PERMISSIVE" } } },
  },
  AuthorizationPolicy: {
    "deny-bob": {
      spec: { ...web, action: "DENY", rules: [{ from: principals("bob") }] },
      denies: is("bob"),
    },
    "allow-bob": {
      spec: { ...web, rules: [{ from: principals("bob", "edge") }] },
      denies: (call) => is("alice")(call) || is("plaintext")(call),
    },
    "deny-post": {
      spec: denyRequests({ methods: ["POST"] }, [PORTS.http]),
      denies: (call) =>
        isOnHttpPort(call) && call.method === "POST" && call.flow.transport !== "stream",
    },
    "deny-path": { spec: denyRequests({ paths: ["/admin"] }), denies: isAdmin },
    "deny-host": {
      spec: denyRequests({ hosts: ["web.default.mesh", "web.default.svc.cluster.local"] }),
      denies: ({ flow }) =>
        /mesh|local/.test(flow.name) && ["http", "grpc"].includes(flow.client.protocol),
    },
    "deny-address": {
      spec: { ...web, action: "DENY", rules: [{ from: [{ source: { ipBlocks: [OUTSIDE] } }] }] },
      denies: is("plaintext"),
    },
    custom: {
      spec: { ...denyRequests({}, [PORTS.http]), action: "CUSTOM", provider: { name: "app" } },
      denies: (call) => isAdmin(call) && isOnHttpPort(call),
      timesOut: true,
      usesSubsets: true,
    },
    audit: { spec: { ...web, action: "AUDIT", rules: [{}] } },
  },
  DestinationRule: {
    base: traffic(),
    "round-robin": {
      ...traffic({
        loadBalancer: { simple: "ROUND_ROBIN" },
        outlierDetection: { consecutiveGatewayErrors: 2, maxEjectionPercent: 100 },
      }),
      ejects: true,
    },
    hash: { ...traffic({ loadBalancer: { consistentHash: { useSourceIp: true } } }), hashes: true },
    outliers: { ...traffic({ outlierDetection: { maxEjectionPercent: 100 } }), ejects: true },
    // A leaked slot soon exhausts these limits. Idle UDP flows would too.
    pool: {
      timesOut: true,
      ...traffic({
        portLevelSettings: [PORTS.http, PORTS.grpc, PORTS.tcp].map((number) => ({
          port: { number },
          connectionPool: {
            tcp: { maxConnections: 60 },
            http: { http2MaxRequests: 60, maxRequestsPerConnection: 3 },
          },
        })),
      }),
    },
    "connect-timeout": {
      ...traffic({ connectionPool: { tcp: { connectTimeout: "3s" } } }),
      timesOut: true,
    },
  },
  VirtualService: {
    v1: { ...routes({ route: [to("v1")] }), usesSubsets: true },
    retries: routes(
      {
        match: [{ method: { exact: "GET" } }],
        route: [to()],
        retries: { attempts: 3, retryOn: "5xx" },
      },
      { route: [to()] },
    ),
    timeout: { ...routes({ route: [to()], timeout: "5s" }), timesOut: true, breaks: isLong },
    // No prediction can know that the app rejects this header.
    "bad-header": {
      ...routes({ route: [to()], headers: { request: { add: { "x-fail": "1" } } } }),
      breaks: isRequest,
    },
    mirror: routes({
      route: [to()],
      mirror: { host: "authorizer", port: { number: AUTHORIZER_PORT } },
      mirrorPercentage: { value: 30 },
    }),
    rewrite: routes({
      route: [to()],
      headers: { request: { set: { "x-route": "1" } }, response: { remove: ["date"] } },
      corsPolicy: { allowOrigins: [{ exact: "https://web.example" }] },
    }),
    delay: routes({
      route: [to()],
      fault: { delay: { fixedDelay: "50ms", percentage: { value: 30 } } },
    }),
    abort: {
      ...routes({
        route: [to()],
        fault: { abort: { httpStatus: 503, percentage: { value: 100 } } },
      }),
      breaks: isRequest,
    },
  },
  Rollout: {
    v2: {
      spec: { ...rollout, steps: [50], stepDuration: "10s", stepRequests: 20 },
      usesSubsets: true,
    },
  },
  RateLimit: {
    ample: {
      spec: { ...web, limits: [{ name: "each", by: { identity: true }, requests: 1_000 }] },
    },
    quota: {
      spec: { ...web, limits: [{ name: "all", scope: "MESH", requests: 2, burst: 5 }] },
      breaks: isRequest,
      waits: isRequest,
      quota: { perSecond: 2, burst: 5 },
    },
  },
  ConcurrencyLimit: { ample: { spec: { ...web, maxRequests: 60 }, timesOut: true } },
  Sidecar: {
    "registry-only": {
      spec: { egress: [{ hosts: ["./*"] }], outboundTrafficPolicy: { mode: "REGISTRY_ONLY" } },
      blocksEgress: true,
    },
  },
  ProxyConfig: { threads: { spec: { ...web, concurrency: 2 } } },
  Telemetry: {
    "error-log": {
      spec: {
        accessLogging: [
          { providers: [{ name: "envoy" }], filter: { expression: "response.code >= 500" } },
        ],
      },
    },
  },
  TrafficExtension: {
    lua: { spec: { ...web, match: [{ mode: "SERVER" }], lua: { inlineCode: LUA } } },
  },
  RequestAuthentication: {
    unreachable: {
      spec: { ...web, jwtRules: [{ issuer: ISSUER, jwksUri: "https://198.18.9.1/keys" }] },
      denies: ({ behavior }) => behavior === "invalid-token",
      breaks: ({ behavior }) => behavior === "valid-token",
      waits: ({ behavior }) => behavior === "valid-token" || behavior === "invalid-token",
    },
    keys: {
      spec: { ...web, jwtRules: [{ issuer: ISSUER, audiences: ["web"], jwks: JWKS }] },
      denies: ({ behavior }) => behavior === "invalid-token",
    },
  },
  MeshConfig: {
    base: { spec: { extensionProviders } },
    paths: { spec: { extensionProviders, pathNormalization: { normalization: "MERGE_SLASHES" } } },
  },
  ServiceEntry: {
    other: {
      spec: {
        hosts: ["other.example"],
        resolution: "STATIC",
        addresses: [OUTSIDE],
        ports: ports.map(({ port, ...rest }) => ({ ...rest, number: port })),
        endpoints: [{ address: OUTSIDE }],
      },
    },
  },
  WorkloadEntry: { other: { spec: { address: "198.18.9.2", labels: { app: "other" } } } },
  KubernetesGateway: {
    base: {
      spec: {
        gatewayClassName: "ironmesh",
        listeners: PROTOCOLS.map((name) => ({
          name,
          port: PORTS[name] + GATEWAY_PORT_OFFSET,
          protocol: name === "grpc" ? "HTTP" : name.toUpperCase(),
        })),
      },
    },
  },
  HTTPRoute: {
    base: gatewayRoute("http"),
    "no-match": {
      ...gatewayRoute("http", { matches: [{ path: { value: "/other" } }] }),
      breaks: (call) => is("gateway")(call) && isOnHttpPort(call),
    },
    header: gatewayRoute("http", {
      filters: [
        {
          type: "RequestHeaderModifier",
          requestHeaderModifier: { set: [{ name: "x-edge", value: "1" }] },
        },
      ],
    }),
  },
  GRPCRoute: { base: gatewayRoute("grpc") },
  TCPRoute: { base: gatewayRoute("tcp") },
  UDPRoute: { base: gatewayRoute("udp") },
  Gateway: {
    other: {
      spec: {
        selector: { app: "edge" },
        servers: [
          { port: { number: 80, name: "http", protocol: "HTTP" }, hosts: ["other.example"] },
        ],
      },
    },
  },
  BodyLimit: { ample: { spec: { ...edge, maxSize: "100Mi" } } },
  ErrorPage: { page: { spec: { ...edge, pages: [{ body: "unavailable" }] } } },
  Compression: { on: { spec: edge } },
  ListenerPolicy: { headers: { spec: { ...edge, maxRequestHeadersSize: "32Ki" } } },
  GatewayClass: "it changes no traffic",
  PolicyTest: "it changes no traffic",
  Namespace: "all resources are in one namespace",
  ReferenceGrant: "all resources are in one namespace",
  ListenerSet: "it compiles to a KubernetesGateway's listeners",
  WorkloadGroup: "it compiles to Workloads",
  EnvoyFilter: "it translates to other kinds",
  WasmPlugin: "it runs in TrafficExtension's sandbox, and no registry is simulated",
  TLSRoute: "the simulated TLS has no real ClientHello",
  BackendTLSPolicy: "no simulated app speaks TLS",
  OIDCAuthentication: "no OpenID provider is simulated",
  KubernetesCluster: "no cluster is simulated",
  TaskWorkload: "no cgroups are simulated",
};

/** `Kind/variant`. The variant `none` is the resource's absence. */
export type VariantName = `${Kind}/${string}`;

export const VARIANTS: ReadonlyMap<VariantName, Variant> = new Map(
  Object.entries(TABLE).flatMap(([kind, row]) =>
    Object.entries(
      typeof row === "string" ? {} : { ...(row["base"] ? {} : { none: { spec: {} } }), ...row },
    ).map(([name, variant]) => [`${kind as Kind}/${name}`, variant as Variant] as const),
  ),
);

export const kindOf = (name: VariantName) => name.split("/")[0] as Kind;
export const isAbsent = (name: VariantName): boolean => name.endsWith("/none");
export const isDefault = (name: VariantName): boolean => isAbsent(name) || name.endsWith("/base");
export const metadataOf = (kind: Kind) =>
  kind === "MeshConfig"
    ? { name: "mesh", namespace: "istio-system" }
    : { name: "web", namespace: "default" };

export function documentOf(name: VariantName): object {
  const labels = {
    variant: name.split("/")[1],
    ...(kindOf(name) === "Workload" && { app: "web", version: "v1" }),
  };
  const metadata = { ...metadataOf(kindOf(name)), labels };
  return { ...typeOf(kindOf(name)), metadata, spec: VARIANTS.get(name)?.spec };
}

/** The other Workloads. The gateway is on the first host. Hosts' labels select the others. */
export function workloads(): object[] {
  const workload = (name: string, labels: { app: string; version?: string }, spec: object) => ({
    ...typeOf("Workload"),
    metadata: { name, labels },
    spec: { serviceAccount: labels.app, process: { user: labels.app }, ...spec },
  });
  return [
    workload("edge", { app: "edge" }, { hosts: ["vm0"], process: { agent: true } }),
    ...["alice", "bob"].map((app) =>
      workload(app, { app }, { hostSelector: { matchLabels: { clients: "yes" } } }),
    ),
    workload("web-v2", { app: "web", version: "v2" }, app("v2")),
  ];
}
