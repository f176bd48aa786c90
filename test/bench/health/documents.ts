// The resources of the working mesh. They cover all kinds except KubernetesCluster and TrustDomain.
import { parse } from "yaml";
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import { APPS, type App, BATCH, CLIENTS, ISSUER, OUTSIDE_ADDRESS } from "./topology.ts";

export interface Document {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly labels?: object;
  };
  readonly spec?: object;
}

/** Identifies a resource. */
export const keyOf = ({ apiVersion, kind, metadata }: Document): string =>
  [apiVersion, kind, metadata.namespace, metadata.name].join("/");

export const baseline = (jwks: string, directory: string): readonly Document[] => [
  ...workloads(),
  ...entries(),
  ...routes(),
  ...gatewayApi(),
  ...policies(jwks),
  ...plugins(directory),
  ...settings(),
];

/** `id` is NAME or NAMESPACE/NAME. `fields` is YAML in flow style, without the outer braces. */
export function resource(kind: Kind, id: string, fields: string, labels?: object): Document {
  const [name = "", namespace = "default"] = id.split("/").reverse();
  const metadata = { name, namespace, ...(labels && { labels }) };
  return { ...typeOf(kind), metadata, spec: parse(`{${fields}}`) };
}

export const selector = (app: string): string => `selector: {matchLabels: {app: ${app}}}`;
export const principal = (account: string): string =>
  `mesh.local/ns/${account === "edge" ? "istio-system" : "default"}/sa/${account}`;
export const from = (...accounts: string[]): string =>
  `from: [{source: {principals: [${accounts.map(principal)}]}}]`;

const SERVICE_PORTS = {
  http: "port: 80, protocol: HTTP",
  https: "port: 443, protocol: HTTPS",
  grpc: "port: 9000, protocol: GRPC",
  udp: "port: 9123, protocol: UDP",
  postgres: "port: 5432, protocol: TCP",
  redis: "port: 6379, protocol: TCP",
};

function workload({ name, namespace, service, hosts, uid, serves, port }: App): Document {
  const probe =
    name === "orders" ? `probe: {periodSeconds: 1, httpGet: {path: /healthz, port: ${port}}},` : "";
  return resource(
    "Workload",
    `${namespace}/${name}`,
    `hosts: [${hosts}], serviceAccount: ${service}, process: {uid: ${uid}}, ${probe}
     services: [{name: ${service}, ports: [{${SERVICE_PORTS[serves]}, targetPort: ${port}}]}]`,
    { app: service, version: name.split("-")[1] ?? "v1" },
  );
}

const workloads = (): Document[] => [
  ...APPS.filter(({ name, hosts }) => name !== "reports" && !hosts.includes("outside")).map(
    workload,
  ),
  ...[...CLIENTS, BATCH]
    .filter(({ hosts }) => !hosts.includes("outside"))
    .map(({ name, hosts, uid }) =>
      resource(
        "Workload",
        name,
        `hosts: [${hosts}], serviceAccount: ${name}, process: {uid: ${uid}}`,
        { app: name },
      ),
    ),
  resource(
    "Workload",
    "istio-system/edge",
    "hosts: [edge-1, edge-2], serviceAccount: edge, process: {agent: true}",
    { istio: "ingressgateway" },
  ),
  resource(
    "TaskWorkload",
    "search",
    `source: nomad, nomad: {namespace: default, job: search}, serviceAccount: search,
     services: [{name: search, ports: [{port: 80, protocol: HTTP, taskPort: http}]}]`,
    { app: "search" },
  ),
  resource(
    "WorkloadGroup",
    "reports",
    "metadata: {labels: {app: reports}}, template: {serviceAccount: reports, ports: {http: 8120}}",
  ),
];

const entries = (): Document[] => [
  resource(
    "ServiceEntry",
    "reports",
    `hosts: [reports.example.com], location: MESH_INTERNAL, resolution: STATIC,
     ports: [{number: 80, name: http, protocol: HTTP}], workloadSelector: {labels: {app: reports}}`,
  ),
  resource(
    "ServiceEntry",
    "legacy",
    `hosts: [legacy.example.com], location: MESH_INTERNAL, resolution: STATIC,
     ports: [{number: 80, name: http, protocol: HTTP}], workloadSelector: {labels: {app: legacy}}`,
  ),
  resource(
    "WorkloadEntry",
    "legacy",
    `address: ${OUTSIDE_ADDRESS}, ports: {http: 8130}, labels: {app: legacy}`,
  ),
  resource(
    "ServiceEntry",
    "partner",
    `hosts: [partner.example.com], location: MESH_EXTERNAL, resolution: STATIC,
     ports: [{number: 80, name: http, protocol: HTTP, targetPort: 9443}],
     endpoints: [{address: ${OUTSIDE_ADDRESS}}]`,
  ),
  resource(
    "DestinationRule",
    "partner",
    `host: partner.example.com, workloadSelector: {matchLabels: {app: frontend}},
     trafficPolicy: {tls: {mode: SIMPLE, sni: partner.example.com, credentialName: company-ca}}`,
  ),
];

const routes = (): Document[] => [
  resource(
    "Gateway",
    "shop",
    `selector: {istio: ingressgateway}, servers: [
       {port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.example.com],
        tls: {httpsRedirect: true}},
       {port: {number: 443, name: https, protocol: HTTPS}, hosts: [shop.example.com],
        tls: {mode: SIMPLE, credentialName: shop, minProtocolVersion: TLSV1_2}}]`,
  ),
  resource(
    "VirtualService",
    "shop",
    `hosts: [shop.example.com], gateways: [shop], http: [
       {match: [{uri: {exact: /sale}}], redirect: {uri: /items/7, redirectCode: 302}},
       {match: [{uri: {prefix: /orders/}}], rewrite: {uri: /items/},
        route: [{destination: {host: orders, port: {number: 80}}}]},
       {route: [{destination: {host: web, subset: v1}}], timeout: 5s}]`,
  ),
  resource(
    "VirtualService",
    "web",
    `hosts: [web], http: [
       {name: beta, match: [{headers: {x-beta: {exact: enabled}}}],
        route: [{destination: {host: web, subset: v2}}]},
       {match: [{uri: {prefix: /api/}}], rewrite: {uri: /items/}, timeout: 5s,
        retries: {attempts: 2, perTryTimeout: 2s, retryOn: connect-failure},
        route: [{destination: {host: web, subset: v1}, weight: 70},
                {destination: {host: web, subset: v2}, weight: 30}]}]`,
  ),
  resource(
    "DestinationRule",
    "web",
    `host: web, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}],
     trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN},
       outlierDetection: {consecutive5xxErrors: 5, interval: 1s, baseEjectionTime: 1s}}`,
  ),
  resource(
    "DestinationRule",
    "cart",
    "host: cart, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]",
  ),
  // Each edit restarts a Rollout, so no state passes from one case to the next.
  resource(
    "Rollout",
    "cart",
    "from: {host: cart, subset: v1}, to: {host: cart, subset: v2}, steps: [30, 60], stepDuration: 600s",
  ),
  resource(
    "DestinationRule",
    "postgres",
    `host: postgres, trafficPolicy: {tls: {mode: ISTIO_MUTUAL},
       connectionPool: {tcp: {maxConnections: 50, connectTimeout: 2s}}}`,
  ),
  resource(
    "VirtualService",
    "redis",
    "hosts: [redis], tcp: [{match: [{port: 6379}], route: [{destination: {host: redis, port: {number: 6379}}}]}]",
  ),
];

const attached = (listener: string): string =>
  `parentRefs: [{name: public, sectionName: ${listener}}]`;

const gatewayApi = (): Document[] => [
  { ...typeOf("Namespace"), metadata: { name: "store", labels: { gateway: "public" } } },
  resource("GatewayClass", "ironmesh", "controllerName: ironmesh.dev/gateway-controller"),
  resource(
    "KubernetesGateway",
    "public",
    `gatewayClassName: ironmesh, allowedListeners: {namespaces: {from: Same}}, listeners: [
       {name: store, port: 7443, protocol: HTTPS, hostname: store.example.com,
        tls: {mode: Terminate, certificateRefs: [{name: store}]},
        allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {gateway: public}}}}},
       {name: grpc, port: 7090, protocol: HTTP},
       {name: tls, port: 7543, protocol: TLS, tls: {mode: Passthrough}},
       {name: tcp, port: 7379, protocol: TCP},
       {name: udp, port: 7123, protocol: UDP}]`,
  ),
  resource(
    "ListenerSet",
    "blog",
    `parentRef: {name: public}, listeners: [{name: blog, port: 7443, protocol: HTTPS,
       hostname: blog.example.com, tls: {certificateRefs: [{name: blog}]}}]`,
  ),
  resource(
    "HTTPRoute",
    "store/catalog",
    `parentRefs: [{name: public, namespace: default}], hostnames: [store.example.com], rules: [
       {matches: [{path: {type: PathPrefix, value: /catalog}, method: GET}],
        filters: [{type: URLRewrite,
          urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /items}}}],
        backendRefs: [{name: catalog, port: 80}], timeouts: {request: 5s}}]`,
  ),
  resource(
    "HTTPRoute",
    "blog",
    `parentRefs: [{kind: ListenerSet, name: blog}], rules: [
       {matches: [{path: {type: Exact, value: /items/9}}], backendRefs: [{name: payments, port: 443}]},
       {backendRefs: [{name: catalog, namespace: store, port: 80}]}]`,
  ),
  resource(
    "ReferenceGrant",
    "store/blog",
    `from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}],
     to: [{group: "", kind: Service, name: catalog}]`,
  ),
  resource(
    "BackendTLSPolicy",
    "payments",
    `targetRefs: [{group: "", kind: Service, name: payments}],
     validation: {hostname: payments.example.com,
       caCertificateRefs: [{group: "", kind: ConfigMap, name: company-ca}]}`,
  ),
  resource(
    "GRPCRoute",
    "stock",
    `${attached("grpc")}, rules: [{matches: [{method: {service: shop.Stock, method: Count}}],
       backendRefs: [{name: stock, port: 9000}]}]`,
  ),
  resource(
    "TLSRoute",
    "partner",
    `${attached("tls")}, hostnames: [partner.example.com], rules: [{backendRefs: [
       {group: networking.istio.io, kind: Hostname, name: partner.example.com, port: 80}]}]`,
  ),
  resource(
    "TCPRoute",
    "redis",
    `${attached("tcp")}, rules: [{backendRefs: [{name: redis, port: 6379}]}]`,
  ),
  resource(
    "UDPRoute",
    "clock",
    `${attached("udp")}, rules: [{backendRefs: [{name: clock, port: 9123}]}]`,
  ),
];

const policies = (jwks: string): Document[] => [
  resource("PeerAuthentication", "istio-system/strict", "mtls: {mode: STRICT}"),
  resource(
    "AuthorizationPolicy",
    "web",
    `${selector("web")}, action: ALLOW,
     rules: [{${from("frontend", "edge")}, to: [{operation: {methods: [GET], paths: [/items/*]}}]}]`,
  ),
  resource(
    "AuthorizationPolicy",
    "store/catalog",
    `${selector("catalog")}, action: DENY, rules: [{to: [{operation: {paths: [/admin/*]}}]}]`,
  ),
  resource(
    "AuthorizationPolicy",
    "postgres",
    `${selector("postgres")},
     rules: [{${from("billing", "frontend", "batch")}, to: [{operation: {ports: ["5432"]}}]}]`,
  ),
  resource(
    "AuthorizationPolicy",
    "redis",
    `${selector("redis")}, rules: [{from: [{source: {namespaces: [default, istio-system]}}]}]`,
  ),
  resource(
    "AuthorizationPolicy",
    "clock",
    `${selector("clock")}, rules: [{${from("frontend", "edge")}}]`,
  ),
  resource(
    "RequestAuthentication",
    "orders",
    `${selector("orders")}, jwtRules: [{issuer: "${ISSUER}", audiences: [orders], jwks: '${jwks}',
       outputClaimToHeaders: [{header: x-user, claim: sub}]}]`,
  ),
  resource(
    "AuthorizationPolicy",
    "orders",
    `${selector("orders")}, rules: [{from: [{source: {requestPrincipals: ["${ISSUER}/*"]}}],
       when: [{key: "request.auth.claims[groups]", values: [customers]}]}]`,
  ),
  resource("PolicyTest", "postgres", "cases: [{from: stock, to: postgres, expect: DENY}]"),
  resource(
    "RateLimit",
    "web",
    `${selector("web")}, limits: [{name: clients, by: {identity: true}, requests: 500, per: 1s}]`,
  ),
  resource(
    "ConcurrencyLimit",
    "orders",
    `${selector("orders")}, maxRequests: 32, queue: {maxRequests: 50, timeout: 2s}`,
  ),
];

export const addsHeader = (name: string): string =>
  `'function envoy_on_request(handle) handle:headers():replace("${name}", "acme") end'`;

const plugins = (directory: string): Document[] => [
  resource(
    "TrafficExtension",
    "store/tenant",
    `${selector("catalog")}, phase: STATS, match: [{mode: SERVER}],
     lua: {inlineCode: ${addsHeader("x-tenant")}}`,
  ),
  resource(
    "WasmPlugin",
    "licence",
    `${selector("reports")}, match: [{mode: SERVER}], url: "file://${directory}/headers.wasm",
     failStrategy: FAIL_CLOSE`,
  ),
  resource(
    "EnvoyFilter",
    "tenant",
    `workloadSelector: {labels: {app: reports}}, configPatches: [{applyTo: HTTP_FILTER,
       match: {context: SIDECAR_INBOUND},
       patch: {operation: INSERT_FIRST, value: {name: envoy.filters.http.lua, typed_config: {
         "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua,
         inlineCode: ${addsHeader("x-tenant")}}}}}]`,
  ),
];

const settings = (): Document[] => [
  resource(
    "MeshConfig",
    "istio-system/mesh",
    "outboundTrafficPolicy: {mode: ALLOW_ANY}, pathNormalization: {normalization: MERGE_SLASHES}",
  ),
  resource(
    "Sidecar",
    "frontend",
    `workloadSelector: {labels: {app: frontend}}, egress: [{hosts: [./*, store/*]}],
     outboundTrafficPolicy: {mode: REGISTRY_ONLY}`,
  ),
  resource("ProxyConfig", "web", `${selector("web")}, concurrency: 1`),
  resource(
    "Telemetry",
    "web",
    `${selector("web")}, metrics: [{providers: [{name: prometheus}],
       overrides: [{match: {metric: REQUEST_SIZE}, disabled: true}]}]`,
  ),
];
