// The kinds of edit in the histories of public repositories with Istio's resources, rewritten for
// the benchmark's mesh. Each edit is meant to work. docs/development/health-benchmark.md lists the
// repositories.
import type { Kind } from "#agent/api/kinds.ts";
import { addsHeader, from, principal, selector } from "./documents.ts";
import { ISSUER } from "./topology.ts";

/**
 * Writes a value, in YAML's flow style, at a path below a resource's spec. `+N` in the path inserts
 * before item N of a list. An empty path creates the resource, and the value has no outer braces.
 */
export type Step = readonly [kind: Kind, id: string, path: string, value: string];

export interface EditKind {
  readonly title: string;
  /** The commits with such an edit. */
  readonly weight: number;
  readonly edits: readonly (readonly Step[])[];
}

/** Each edit is one step, or a list of steps for one apply. */
const kind = (weight: number, title: string, ...edits: (Step | Step[])[]): EditKind => ({
  title,
  weight,
  edits: edits.map((edit) => (Array.isArray(edit[0]) ? edit : [edit]) as Step[]),
});

const create = (kind: Kind, id: string, fields: string): Step => [kind, id, "", fields];
const editor =
  (kind: Kind, id: string) =>
  (path: string, value: string): Step => [kind, id, path, value];
const gateway = editor("Gateway", "shop");
const shop = editor("VirtualService", "shop");
const web = editor("VirtualService", "web");
const redis = editor("VirtualService", "redis");
const webPolicy = editor("AuthorizationPolicy", "web");

const ledger = editor("Workload", "ledger");
const postgresPool = (field: string, value: string): Step => [
  "DestinationRule",
  "postgres",
  `trafficPolicy.connectionPool.tcp.${field}`,
  value,
];

const route = (host: string, port = 80): string =>
  `route: [{destination: {host: ${host}, port: {number: ${port}}}}]`;
const prefix = (path: string): string => `match: [{uri: {prefix: ${path}}}]`;
const server = (host: string, port: number, secret?: string): string =>
  secret === undefined
    ? `{port: {number: ${port}, name: http-${port}, protocol: HTTP}, hosts: [${host}]}`
    : `{port: {number: ${port}, name: https-${port}, protocol: HTTPS}, hosts: [${host}],
        tls: {mode: SIMPLE, credentialName: ${secret}}}`;
const newGateway = (name: string, port: number, secret?: string): Step =>
  create(
    "Gateway",
    name,
    `selector: {istio: ingressgateway}, servers: [${server(`${name}.example.com`, port, secret)}]`,
  );
const site = (name: string, gatewayName: string, service: string): Step =>
  create(
    "VirtualService",
    name,
    `hosts: [${name}.example.com], gateways: [${gatewayName}], http: [{${prefix("/")}, ${route(service)}}]`,
  );
/** Its app starts later. A joined host can only use the service accounts of its token. */
const newApp = (name: string, host: string, account: string): Step =>
  create(
    "Workload",
    name,
    `hosts: [${host}], serviceAccount: ${account}, process: {uid: 28170},
     services: [{name: ${name}, ports: [{port: 80, protocol: HTTP, targetPort: 8170}]}]`,
  );
const newRule = (id: string, policy: string): Step =>
  create("DestinationRule", id, `host: ${id.split("/").at(-1)}, trafficPolicy: {${policy}}`);
const newPolicy = (app: string, action: string, rule: string): Step =>
  create("AuthorizationPolicy", app, `${selector(app)}, action: ${action}, rules: [{${rule}}]`);
const luaFilter = (labels: string, context: string): string =>
  `workloadSelector: {labels: {${labels}}}, configPatches: [{applyTo: HTTP_FILTER,
     match: {context: ${context}}, patch: {operation: INSERT_FIRST, value: {
       name: envoy.filters.http.lua, typed_config: {inlineCode: ${addsHeader("x-company")},
       "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua}}}}]`;

// biome-ignore format: one line for each edit
export const EDIT_KINDS: readonly EditKind[] = [
  kind(43, "adds a VirtualService",
    [newApp("wiki", "app-1", "cart"), gateway("servers.0.hosts.+1", "wiki.example.com"), site("wiki", "shop", "wiki")],
    [newApp("forum", "app-3", "forum"), create("VirtualService", "forum", `hosts: [forum], http: [{${route("forum")}}]`)],
    [gateway("servers.+2", server("find.example.com", 80)), site("find", "shop", "search")],
    create("VirtualService", "orders", `hosts: [orders], http: [{${prefix("/items")}, ${route("orders")}, timeout: 10s}]`),
    create("VirtualService", "store/catalog", `hosts: [catalog], http: [{${route("catalog")}}]`)),
  kind(39, "adds a Gateway with its route",
    [newApp("wiki", "app-2", "web"), newGateway("wiki", 80), site("wiki", "wiki", "wiki")],
    [newApp("forum", "app-3", "forum"), newGateway("forum", 8080), site("forum", "forum", "forum")],
    [newGateway("find", 80), site("find", "find", "search")],
    [newGateway("blog", 443, "blog"), site("blog", "blog", "catalog.store.mesh")]),
  kind(22, "changes a host",
    gateway("servers.0.hosts.0", '"*.example.com"'),
    gateway("servers.1.hosts.0", "default/shop.example.com"),
    shop("hosts.0", '"*"'),
    web("hosts.0", "web.default.mesh")),
  kind(20, "adds a DestinationRule",
    newRule("orders", "loadBalancer: {simple: LEAST_REQUEST}"),
    newRule("search", "tls: {mode: ISTIO_MUTUAL}"),
    newRule("redis", "connectionPool: {tcp: {maxConnections: 100}}"),
    newRule("stock", "portLevelSettings: [{port: {number: 9000}, tls: {mode: ISTIO_MUTUAL}}]"),
    newRule("store/catalog", "connectionPool: {http: {http1MaxPendingRequests: 100, maxRequestsPerConnection: 10}}, outlierDetection: {consecutive5xxErrors: 5, interval: 10s}")),
  kind(18, "changes a Gateway's TLS",
    gateway("servers.1.tls.minProtocolVersion", "TLSV1_3"),
    gateway("servers.1.tls.maxProtocolVersion", "TLSV1_3"),
    gateway("servers.1.tls.cipherSuites", "[ECDHE-ECDSA-AES128-GCM-SHA256, ECDHE-ECDSA-AES256-GCM-SHA384]")),
  kind(17, "adds an EnvoyFilter",
    create("EnvoyFilter", "istio-system/company", luaFilter("istio: ingressgateway", "GATEWAY")),
    create("EnvoyFilter", "company", luaFilter("app: search", "SIDECAR_INBOUND"))),
  kind(16, "changes a route's match",
    shop("http.0.match.0.uri", "{prefix: /sale}"),
    shop("http.1.match.+1", "{uri: {prefix: /checkout/}}"),
    web("http.1.match.0.method", "{exact: GET}"),
    web("http.0.match.0.uri", "{prefix: /items/}")),
  kind(15, "changes a VirtualService's gateways",
    shop("gateways.0", "default/shop"),
    shop("gateways.+1", "mesh"),
    web("gateways", "[mesh]")),
  kind(15, "adds a route",
    shop("http.+2", `{${prefix("/search/")}, rewrite: {uri: /items/}, ${route("search")}}`),
    shop("http.+0", "{match: [{uri: {exact: /offers}}], redirect: {uri: /sale}}"),
    web("http.+1", `{${prefix("/api/v2/")}, rewrite: {uri: /items/}, route: [{destination: {host: web, subset: v2}}]}`),
    web("http.+2", "{route: [{destination: {host: web, subset: v1}}]}")),
  kind(14, "changes a policy's operations",
    webPolicy("rules.0.to.0.operation.paths.+1", "/status"),
    webPolicy("rules.0.to.0.operation.hosts", '[shop.example.com, "web.*"]'),
    webPolicy("rules.0.to.0.operation.notPaths", "[/items/internal/*]"),
    ["AuthorizationPolicy", "orders", "rules.0.to", "[{operation: {methods: [GET, POST], paths: [/items/*]}}]"],
    ["AuthorizationPolicy", "store/catalog", "rules.0.to.0.operation.paths.+1", "/metrics"]),
  kind(13, "adds an ALLOW policy",
    newPolicy("search", "ALLOW", from("frontend")),
    newPolicy("cart", "ALLOW", "from: [{source: {namespaces: [default]}}], to: [{operation: {methods: [GET]}}]"),
    newPolicy("stock", "ALLOW", from("frontend", "edge")),
    newPolicy("payments", "ALLOW", from("edge"))),
  kind(13, "adds a host",
    [gateway("servers.0.hosts.+1", "www.example.com"), shop("hosts.+1", "www.example.com")],
    ["ServiceEntry", "reports", "hosts.+1", "statistics.example.com"]),
  kind(11, "changes an EnvoyFilter",
    ["EnvoyFilter", "tenant", "configPatches.0.patch.value.typed_config.inlineCode", addsHeader("x-tenant").replace("acme", "acme-eu")],
    ["EnvoyFilter", "tenant", "configPatches.0.match.listener", "{portNumber: 8120}"]),
  kind(10, "changes a destination's host",
    shop("http.1.route.0.destination.host", "orders.default.mesh"),
    web("http.0.route.0.destination.host", "web.default.mesh"),
    redis("tcp.0.route.0.destination.host", "redis.default.mesh")),
  kind(9, "adds a ServiceEntry",
    create("ServiceEntry", "maps", "hosts: [maps.example.net], location: MESH_EXTERNAL, resolution: DNS, ports: [{number: 443, name: tls, protocol: TLS}]"),
    create("ServiceEntry", "mail", "hosts: [mail.example.net], resolution: STATIC, ports: [{number: 587, name: smtp, protocol: TCP}], endpoints: [{address: 192.0.2.25}]")),
  kind(9, "adds a PeerAuthentication",
    create("PeerAuthentication", "store/default", "mtls: {mode: STRICT}"),
    create("PeerAuthentication", "redis", `${selector("redis")}, mtls: {mode: PERMISSIVE}`)),
  kind(8, "changes a policy's principals",
    webPolicy("rules.0.from.0.source.principals.+2", principal("batch")),
    ["AuthorizationPolicy", "postgres", "rules.0.from.0.source.principals.+3", principal("orders")],
    ["AuthorizationPolicy", "redis", "rules.0.from.0.source", `{principals: [${["frontend", "edge"].map(principal)}]}`]),
  kind(7, "changes a destination's port",
    shop("http.2.route.0.destination.port", "{number: 80}"),
    [["Workload", "payments", "services.0.ports.0.port", "8443"], ["HTTPRoute", "blog", "rules.0.backendRefs.0.port", "8443"]]),
  kind(6, "adds a server to a Gateway",
    gateway("servers.+2", server("shop.example.com", 8080)),
    gateway("servers.+2", server("store.example.com", 443, "store"))),
  kind(6, "changes a DestinationRule",
    ["DestinationRule", "web", "trafficPolicy.tls", "{mode: ISTIO_MUTUAL}"],
    ["DestinationRule", "web", "host", "web.default.mesh"],
    ["DestinationRule", "postgres", "trafficPolicy.connectionPool.tcp.maxConnections", "80"]),
  kind(6, "names a route", shop("http.1.name", "orders"), web("http.0.name", "preview")),
  kind(5, "changes subsets or weights",
    shop("http.2.route.0.destination.subset", "v2"),
    [web("http.1.route.0.weight", "50"), web("http.1.route.1.weight", "50")]),
  kind(5, "adds a Telemetry",
    create("Telemetry", "orders", `${selector("orders")}, accessLogging: [{providers: [{name: envoy}]}]`)),
  kind(4, "changes a Gateway's port or selector",
    gateway("servers.1.port.name", "https-shop"),
    gateway("servers.0.port.protocol", "HTTP2")),
  kind(4, "sets a header",
    shop("http.2.headers", "{response: {set: {strict-transport-security: max-age=31536000}}}")),
  kind(4, "changes a PeerAuthentication",
    ["PeerAuthentication", "istio-system/strict", "mtls.mode", "PERMISSIVE"]),
  kind(3, "adds retries or a timeout",
    shop("http.1.retries", "{attempts: 3, perTryTimeout: 2s}"),
    shop("http.1.timeout", "10s")),
  kind(3, "adds a DENY policy",
    newPolicy("search", "DENY", "from: [{source: {notNamespaces: [default]}}]")),
  kind(3, "adds a Sidecar",
    create("Sidecar", "billing", "workloadSelector: {labels: {app: billing}}, egress: [{hosts: [./*, istio-system/*]}]")),
  kind(2, "adds a RequestAuthentication",
    create("RequestAuthentication", "search", `${selector("search")}, jwtRules: [{issuer: "${ISSUER}", jwksUri: "${ISSUER}/keys"}]`)),
  kind(2, "changes a policy's selector",
    ["AuthorizationPolicy", "postgres", "selector.matchLabels.version", "v1"]),
  // Istio has no probes of roles, and the histories have few databases, so these weights are chosen.
  kind(20, "changes a probe of a role",
    ledger("services.0.probe.periodSeconds", "2"),
    ledger("services.1.probe.failureThreshold", "3"),
    ledger("services.0.probe.httpGet.path", "/leader"),
    // These two are mistakes that no changed character would make.
    [ledger("services.0.probe.httpGet.path", "/replica"), ledger("services.1.probe.httpGet.path", "/primary")],
    ledger("services.0.probe.httpGet.path", "/health")),
  kind(20, "changes a database's pool",
    postgresPool("maxConnections", "20"),
    postgresPool("connectTimeout", "1s"),
    newRule("ledger-primary", "connectionPool: {tcp: {maxConnections: 30, connectTimeout: 3s, tcpKeepalive: {time: 60s}}}"),
    // Fewer than are open.
    postgresPool("maxConnections", "2")),
];
