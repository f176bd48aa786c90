// The resources that a seed can choose, and what the users' pages promise for each. Every kind needs
// a row, so a new kind does not compile until it has variants, or a reason to have none.
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import { AUTHORIZER_PORT, GATEWAY_PORT_OFFSET, PORTS, PROTOCOLS, type Protocol } from "./calls.ts";
import { ISSUER, JWKS } from "./traffic/fields.ts";
import {
  hasLargeHeader,
  is,
  isAdmin,
  isGrpcStream,
  isLong,
  isOnHttpPort,
  isRequest,
  type Variant,
} from "./variant.ts";

const web = { selector: { matchLabels: { app: "web" } } };
const edge = { selector: { matchLabels: { app: "edge" } } };
const denyRequests = (operation: object, ports = [PORTS.http, PORTS.grpc], rule = {}) => ({
  ...web,
  action: "DENY",
  rules: [{ to: [{ operation: { ...operation, ports: ports.map(String) } }], ...rule }],
});
const extensionProviders = [
  {
    name: "app",
    envoyExtAuthzHttp: {
      service: "authorizer.default.mesh",
      port: AUTHORIZER_PORT,
      includeRequestHeadersInCheck: ["x-call"],
      includeRequestBodyInCheck: { maxRequestBytes: 1_024, allowPartialMessage: true },
      headersToUpstreamOnAllow: ["x-authorized"],
      headersToDownstreamOnAllow: ["x-authorized"],
    },
  },
  {
    name: "spans",
    opentelemetry: {
      service: "authorizer.default.mesh",
      port: AUTHORIZER_PORT,
      http: { path: "/v1/traces" },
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
export const DATABASE = { port: 5_432, probePort: 8_008 };
/** The machine without an agent. */
export const OUTSIDE = "198.18.0.2";
/** The service of two further machines without an agent (appliances.ts). */
export const APPLIANCES = {
  address: "198.18.9.10",
  endpoints: ["198.18.0.11", "198.18.0.12"],
  port: 7_100,
  probePort: 8_100,
};
const healthCheck = (fields: object): Variant => ({
  spec: {
    serviceEntry: "appliances",
    probe: { httpGet: { port: APPLIANCES.probePort }, periodSeconds: 2, failureThreshold: 2 },
    ...fields,
  },
  checksHealth: true,
});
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
const LUA_BODY =
  'function envoy_on_response(handle) if handle:headers():get("content-length") then local body = handle:body() if body then body:setBytes(body:getBytes(0, body:length())) end end end';
const LUA_DENY =
  'function envoy_on_request(handle) if handle:headers():get("x-large") then handle:respond({[":status"] = "403"}, "no") end end';
const lua = (mode: string, inlineCode: string) => ({ match: [{ mode }], lua: { inlineCode } });
const hashBy = (consistentHash: object) => traffic({ loadBalancer: { consistentHash } });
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
    },
    roles: {
      spec: app("v1", {
        name: "primary",
        ports: [{ port: DATABASE.port, protocol: "TCP" }],
        probe: { httpGet: { port: DATABASE.probePort }, periodSeconds: 1, failureThreshold: 1 },
        closeConnectionsWhenUnready: true,
      }),
      hasRoles: true,
    },
  },
  PeerAuthentication: {
    strict: { spec: { ...web, mtls: { mode: "STRICT" } }, isStrict: true, denies: is("plaintext") },
    permissive: { spec: { ...web, mtls: { mode: "PERMISSIVE" } } },
    "one-port": {
      spec: {
        ...web,
        mtls: { mode: "PERMISSIVE" },
        portLevelMtls: { [PORTS.http]: { mode: "STRICT" } },
      },
      denies: (call) => is("plaintext")(call) && isOnHttpPort(call),
    },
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
    "dry-run": { spec: web, annotations: { "istio.io/dry-run": "true" } },
    "allow-namespace": {
      spec: { ...web, rules: [{ from: [{ source: { namespaces: ["def*"] } }] }] },
      denies: is("plaintext"),
    },
    "deny-header": {
      spec: denyRequests({}, undefined, {
        when: [{ key: "request.headers[X-Large]", values: ["*"] }],
      }),
      denies: hasLargeHeader,
    },
    "of-service": {
      spec: {
        targetRefs: [{ kind: "Service", name: "web" }],
        action: "DENY",
        rules: [{ from: [{ source: { serviceAccounts: ["default/bob"] } }] }],
      },
      denies: is("bob"),
    },
  },
  DestinationRule: {
    base: traffic(),
    "round-robin": {
      ...traffic({
        loadBalancer: { simple: "ROUND_ROBIN" },
        outlierDetection: { consecutiveGatewayErrors: 2, maxEjectionPercent: 100 },
      }),
      ejects: "all",
    },
    hash: { ...hashBy({ useSourceIp: true }), hashes: true },
    "header-hash": { ...hashBy({ httpHeaderName: "x-session" }), isSticky: true },
    "cookie-hash": {
      ...hashBy({ httpCookie: { name: "session", ttl: "1h" }, maglev: { tableSize: 1_009 } }),
      isSticky: true,
    },
    warmup: traffic({ loadBalancer: { simple: "LEAST_REQUEST", warmup: { duration: "20s" } } }),
    "no-reuse": traffic({ connectionPool: { http: { maxRequestsPerConnection: 1 } } }),
    "half-outliers": {
      ...traffic({ outlierDetection: { consecutive5xxErrors: 1, maxEjectionPercent: 50 } }),
      ejects: "half",
    },
    outliers: { ...traffic({ outlierDetection: { maxEjectionPercent: 100 } }), ejects: "all" },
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
    v1: {
      ...routes({ route: [to("v1")] }),
      usesSubsets: true,
      needsV1: ({ flow }) => flow.transport.startsWith("http"),
    },
    "by-header": {
      ...routes(
        {
          match: [{ headers: { "x-call": { regex: ".*[0-4]" } }, sourceLabels: { app: "alice" } }],
          route: [to("v1")],
        },
        { route: [to()] },
      ),
      usesSubsets: true,
      needsV1: (call) => is("alice")(call) && isRequest(call) && call.id % 10 < 5,
    },
    tcp: {
      spec: { hosts: ["web"], tcp: [{ match: [{ port: PORTS.tcp }], route: [to("v1")] }] },
      usesSubsets: true,
      needsV1: ({ flow }) => flow.client.protocol === "tcp" && flow.last === undefined,
    },
    "no-retries": routes({ route: [to()], retries: { attempts: 0 } }),
    "per-try-timeout": {
      ...routes(
        {
          match: [{ method: { exact: "GET" } }],
          route: [to()],
          retries: { attempts: 2, perTryTimeout: "5s", retryOn: "reset" },
        },
        { route: [to()] },
      ),
      timesOut: true,
      breaks: isLong,
      waits: isLong,
    },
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
      rewrite: { uriRegexRewrite: { match: "Echo$", rewrite: "EchoAgain" } },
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
    "dry-run": { spec: { ...web, limits: [{ name: "few", requests: 1, dryRun: true }] } },
    outbound: {
      spec: {
        limits: [
          { name: "out", outbound: { hosts: ["web"] }, requests: 1_000, responseHeaders: true },
        ],
      },
    },
    "fail-open": {
      spec: {
        ...web,
        limits: [
          {
            name: "open",
            scope: "MESH",
            by: { header: "x-session" },
            requests: 1_000,
            failureMode: "ALLOW",
            timeout: "1s",
            responseHeaders: true,
          },
        ],
      },
    },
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
  ConcurrencyLimit: {
    ample: { spec: { ...web, maxRequests: 60 }, timesOut: true },
    queue: {
      spec: { ...web, maxRequests: 4, queue: { timeout: "2s" } },
      breaks: isRequest,
      timesOut: true,
    },
  },
  Sidecar: {
    "inbound-pool": {
      spec: {
        workloadSelector: { labels: { app: "web" } },
        inboundConnectionPool: { http: { maxRequestsPerConnection: 2 } },
      },
    },
    "registry-only": {
      spec: { egress: [{ hosts: ["./*"] }], outboundTrafficPolicy: { mode: "REGISTRY_ONLY" } },
      blocksEgress: true,
    },
  },
  ProxyConfig: { threads: { spec: { ...web, concurrency: 2 } } },
  Telemetry: {
    traces: {
      spec: {
        tracing: [
          {
            providers: [{ name: "spans" }],
            randomSamplingPercentage: 30,
            customTags: { call: { header: { name: "x-call" } } },
          },
        ],
      },
    },
    tags: {
      spec: {
        metrics: [{ overrides: [{ tagOverrides: { method: { value: "request.method" } } }] }],
      },
    },
    "error-log": {
      spec: {
        accessLogging: [
          { providers: [{ name: "envoy" }], filter: { expression: "response.code >= 500" } },
        ],
      },
    },
  },
  TrafficExtension: {
    lua: { spec: { ...web, ...lua("SERVER", LUA) } },
    "lua-body": {
      spec: { selector: { matchLabels: { app: "alice" } }, ...lua("CLIENT", LUA_BODY) },
    },
    "lua-deny": { spec: { ...web, ...lua("SERVER", LUA_DENY) }, denies: hasLargeHeader },
  },
  RequestAuthentication: {
    unreachable: {
      spec: { ...web, jwtRules: [{ issuer: ISSUER, jwksUri: "https://198.18.9.1/keys" }] },
      denies: ({ behavior }) => behavior === "invalid-token",
      breaks: ({ behavior }) => behavior === "valid-token",
      waits: ({ behavior }) => behavior === "valid-token" || behavior === "invalid-token",
    },
    keys: {
      spec: {
        ...web,
        jwtRules: [
          {
            issuer: ISSUER,
            audiences: ["web"],
            jwks: JWKS,
            outputClaimToHeaders: [{ header: "x-user", claim: "sub" }],
          },
        ],
      },
      denies: ({ behavior }) => behavior === "invalid-token",
    },
  },
  MeshConfig: {
    base: { spec: { extensionProviders } },
    audit: { spec: { extensionProviders, audit: { sinks: [{ name: "local", file: {} }] } } },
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
  HealthCheck: {
    http: healthCheck({}),
    "fail-on-panic": healthCheck({ failTrafficOnPanic: true }),
  },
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
    mirror: gatewayRoute("http", {
      filters: [
        {
          type: "RequestMirror",
          requestMirror: { backendRef: { name: "authorizer", port: AUTHORIZER_PORT } },
        },
      ],
    }),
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
  BodyLimit: {
    ample: { spec: { ...edge, maxSize: "100Mi" } },
    small: {
      spec: { ...web, maxSize: 100_000 },
      breaks: (call) => isGrpcStream(call) || (isRequest(call) && call.bytes > 100_000),
      denies: ({ flow, method, bytes }) =>
        flow.client.protocol === "http" &&
        flow.transport !== "stream" &&
        method === "POST" &&
        bytes > 100_000,
    },
  },
  ErrorPage: { page: { spec: { ...edge, pages: [{ body: "unavailable" }] } } },
  Compression: { on: { spec: edge }, "at-app": { spec: web } },
  ListenerPolicy: {
    headers: { spec: { ...edge, maxRequestHeadersSize: "32Ki" } },
    "short-connections": {
      spec: {
        listeners: ["GATEWAY", "INBOUND", "OUTBOUND"],
        maxRequestsPerConnection: 4,
        maxConnectionDuration: "3s",
      },
    },
  },
  GatewayClass: "it changes no traffic",
  PolicyTest: "it changes no traffic",
  Namespace: "all resources are in one namespace",
  ReferenceGrant: "all resources are in one namespace",
  ListenerSet: "it compiles to a KubernetesGateway's listeners",
  WorkloadGroup: "it compiles to Workloads",
  EnvoyFilter: "it translates to other kinds",
  WasmPlugin: "it runs in TrafficExtension's sandbox, and no registry is simulated",
  TLSRoute: "no simulated app speaks TLS",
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
  const metadata = {
    ...metadataOf(kindOf(name)),
    labels,
    annotations: VARIANTS.get(name)?.annotations,
  };
  return { ...typeOf(kindOf(name)), metadata, spec: VARIANTS.get(name)?.spec };
}

/** The other Workloads, and the appliances. The gateway is on the first host. Hosts' labels select the others. */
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
    {
      ...typeOf("ServiceEntry"),
      metadata: { name: "appliances" },
      spec: {
        hosts: ["appliances.example"],
        addresses: [APPLIANCES.address],
        resolution: "STATIC",
        ports: [{ number: APPLIANCES.port, name: "tcp", protocol: "TCP" }],
        endpoints: APPLIANCES.endpoints.map((address) => ({ address })),
      },
    },
  ];
}
