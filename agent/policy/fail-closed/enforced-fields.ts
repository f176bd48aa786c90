// The list of kinds and fields that this build can enforce. Agents announce it as their
// capabilities, closed-form.ts uses it, and a test compares it with the schemas. Only
// security-relevant fields are itemised, so the inner fields of a load balancer are not. The file
// is data only, because every agent loads it at start.
import {
  AUTHORITY_KEY,
  CLAIM_CAPABILITY,
  HEADER_CAPABILITY,
} from "../../api/schema/policy-values.ts";
import type { FormName } from "./value-forms.ts";

/**
 * Maps each field to the form of its value, or to its allowed values, which are announced
 * individually.
 */
type Fields = { readonly [path: string]: FormName | readonly string[] };

const under = (path: string, fields: Fields): Fields =>
  Object.fromEntries(Object.entries(fields).map(([name, form]) => [`${path}.${name}`, form]));

const OPERATION: Fields = {
  hosts: "texts",
  notHosts: "texts",
  ports: "ports",
  notPorts: "ports",
  methods: "texts",
  notMethods: "texts",
  paths: "paths",
  notPaths: "paths",
};
const MODES = ["UNSET", "DISABLE", "PERMISSIVE", "STRICT"];
const SECTIONS: Fields = {
  loadBalancer: "mapping",
  connectionPool: "mapping",
  outlierDetection: "mapping",
  "tls.mode": ["DISABLE", "ISTIO_MUTUAL"],
};
/**
 * Added after 0.1.0. An agent that does not support all of them dials only with mTLS
 * (closed-routing.ts).
 */
const CLIENT_TLS: Fields = under("tls", {
  mode: ["SIMPLE", "MUTUAL"],
  credentialName: "text",
  caCertificates: "text",
  caCrl: "text",
  clientCertificate: "text",
  privateKey: "text",
  sni: "text",
  subjectAltNames: "texts",
  insecureSkipVerify: "boolean",
});
const PREAMBLES: Fields = { tunnel: "mapping", proxyProtocol: "mapping" };
const TRAFFIC_POLICY: Fields = {
  ...SECTIONS,
  retryBudget: "mapping",
  ...under("portLevelSettings", { "port.number": "port", ...SECTIONS }),
};
const CONNECTION_MATCH: Fields = {
  destinationSubnets: "list",
  port: "port",
  sourceLabels: "labels",
  sourceNamespace: "string",
  gateways: "list",
};

/** The fields of 0.1.0, which every agent supports. This list never changes. */
const FIRST: Fields = {
  ...under("AuthorizationPolicy", {
    "selector.matchLabels": "labels",
    action: ["ALLOW", "DENY"],
    ...under("rules.from.source", {
      principals: "texts",
      notPrincipals: "texts",
      namespaces: "texts",
      notNamespaces: "texts",
      ipBlocks: "blocks",
      notIpBlocks: "blocks",
    }),
    ...under("rules.to.operation", OPERATION),
    ...under("rules.when", {
      key: [
        HEADER_CAPABILITY,
        "source.ip",
        "source.namespace",
        "source.principal",
        "destination.port",
        "connection.sni",
      ],
      values: "texts",
      notValues: "texts",
    }),
  }),
  ...under("PeerAuthentication", {
    "selector.matchLabels": "labels",
    "mtls.mode": MODES,
    "portLevelMtls.mode": MODES,
  }),
  ...under("RateLimit", {
    "selector.matchLabels": "labels",
    ...under("limits", {
      name: "text",
      ...under("to.operation", OPERATION),
      "by.identity": "true",
      "by.header": "text",
      requests: "count",
      per: "time",
      burst: "count",
    }),
  }),
  ...under("Workload", {
    hosts: "list",
    serviceAccount: "text",
    ...under("process", { user: "text", uid: "id", gid: "id", slice: "text" }),
    address: ["host", "loopback"],
    services: "list",
    weight: "count",
  }),
  ...under("DestinationRule", {
    host: "text",
    exportTo: "everybody",
    ...under("trafficPolicy", TRAFFIC_POLICY),
    ...under("subsets", {
      name: "text",
      labels: "labels",
      ...under("trafficPolicy", TRAFFIC_POLICY),
    }),
  }),
  ...under("VirtualService", {
    hosts: "list",
    gateways: "list",
    exportTo: "everybody",
    ...under("http", {
      name: "string",
      ...under("match", {
        name: "string",
        uri: "match",
        ignoreUriCase: "boolean",
        scheme: "match",
        method: "match",
        authority: "match",
        headers: "headers",
        withoutHeaders: "headers",
        queryParams: "oldMatches",
        port: "port",
        sourceLabels: "labels",
        sourceNamespace: "string",
        gateways: "list",
      }),
      route: "destinations",
      redirect: "mapping",
      directResponse: "mapping",
      rewrite: "mapping",
      timeout: "text",
      retries: "mapping",
      fault: "mapping",
      headers: "mapping",
    }),
    ...under("tcp", { ...under("match", CONNECTION_MATCH), route: "destinations" }),
    ...under("tls", {
      ...under("match", { sniHosts: "texts", ...CONNECTION_MATCH }),
      route: "destinations",
    }),
  }),
};

/** Capability of honouring the dry-run annotation on policies. It is not a spec field. */
export const DRY_RUN_CAPABILITY = "dry-run";

const TARGET_REF: Fields = {
  kind: ["Service", "ServiceEntry", "Gateway", "GatewayClass"],
  group: "string",
  name: "text",
};

/** Capability of path templates, announced below a list of paths. */
export const TEMPLATE_CAPABILITY = "{*}";
const TEMPLATES: Fields = Object.fromEntries(
  ["paths", "notPaths"].map((name) => [`to.operation.${name}.${TEMPLATE_CAPABILITY}`, "boolean"]),
);

/** Capability of routing by claims, announced below a match's headers. */
export const ROUTE_CLAIMS_CAPABILITY = "@claims";

/** Capability of presence matches on query parameters, in Istio's older syntax. */
export const PRESENCE_CAPABILITY = "@presence";

/** Capability of namespace lists in `exportTo`. */
export const NAMESPACES_CAPABILITY = "@namespaces";
/** Capability of names other than `mesh` in a VirtualService's `gateways`. */
export const GATEWAYS_CAPABILITY = "@names";

/** Capability of all parts of HTTP route fields that were added after 0.1.0 (closed-routing.ts). */
export const ROUTE_PARTS_CAPABILITY = "@parts";

/** Capability of ServiceEntries without virtual IPs on all ports, and of address blocks. */
export const ORIGINAL_DST_CAPABILITY = "@anywhere";

/**
 * Fields added after 0.1.0. A new field belongs here and may only narrow its sibling fields,
 * because an older agent drops it from a DENY rule. A widening change must be a new value or form
 * of an existing field (ADR 40).
 */
const LATER: Fields = {
  [`DestinationRule.exportTo.${NAMESPACES_CAPABILITY}`]: "boolean",
  [`ServiceEntry.${ORIGINAL_DST_CAPABILITY}`]: "boolean",
  ...under("DestinationRule", {
    ...under("trafficPolicy", PREAMBLES),
    ...under("subsets.trafficPolicy", PREAMBLES),
    ...under("trafficPolicy", { ...CLIENT_TLS, ...under("portLevelSettings", CLIENT_TLS) }),
    "workloadSelector.matchLabels": "labels",
    ...under("subsets.trafficPolicy", { ...CLIENT_TLS, ...under("portLevelSettings", CLIENT_TLS) }),
  }),
  ...under("Workload", {
    ...under("process", { container: "text", network: "block", others: "true", agent: "true" }),
    ...under("process", { cgroups: "list" }),
    ports: "mapping",
    probe: "mapping",
    numTrustedProxies: "count",
    proxyProtocol: "boolean",
    publicAddress: "text",
  }),
  "MeshConfig.outboundTrafficPolicy.mode": ["ALLOW_ANY", "REGISTRY_ONLY"],
  "MeshConfig.pathNormalization.normalization": [
    "DEFAULT",
    "NONE",
    "BASE",
    "MERGE_SLASHES",
    "DECODE_AND_MERGE_SLASHES",
    "STRICT",
  ],
  ...under("ConcurrencyLimit", {
    "selector.matchLabels": "labels",
    maxRequests: "count",
    ...under("queue", { maxRequests: "count", timeout: "time" }),
    ...under("weights", { principals: "texts", weight: "count" }),
  }),
  ...under("Rollout", {
    from: "mapping",
    to: "mapping",
    steps: "list",
    stepDuration: "time",
    stepRequests: "count",
    cookie: "text",
  }),
  ...under("AuthorizationPolicy.rules", {
    ...under("from.source", {
      serviceAccounts: "accounts",
      notServiceAccounts: "accounts",
      trustDomains: "texts",
      notTrustDomains: "texts",
      requestPrincipals: "texts",
      notRequestPrincipals: "texts",
      remoteIpBlocks: "blocks",
      notRemoteIpBlocks: "blocks",
    }),
    "when.key": [
      AUTHORITY_KEY,
      "remote.ip",
      "source.serviceAccount",
      "source.trustDomain",
      "destination.ip",
      "request.auth.principal",
      "request.auth.audiences",
      "request.auth.presenter",
      CLAIM_CAPABILITY,
    ],
  }),
  ...under("AuthorizationPolicy.rules", TEMPLATES),
  ...under("RateLimit.limits", { ...TEMPLATES, "by.address": "true" }),
  ...under("VirtualService.http", {
    delegate: "mapping",
    corsPolicy: "mapping",
    mirror: "mapping",
    mirrorPercentage: "mapping",
    mirrorPercent: "id",
    mirror_percent: "id",
    mirrors: "list",
    [ROUTE_PARTS_CAPABILITY]: "boolean",
  }),
  ...under("VirtualService.http.match", {
    [`headers.${ROUTE_CLAIMS_CAPABILITY}`]: "boolean",
    [`withoutHeaders.${ROUTE_CLAIMS_CAPABILITY}`]: "boolean",
    [`queryParams.${PRESENCE_CAPABILITY}`]: "boolean",
    statPrefix: "text",
  }),
  [`VirtualService.gateways.${GATEWAYS_CAPABILITY}`]: "boolean",
  "VirtualService.tcp.match.sourceSubnet": "string",
  [`VirtualService.exportTo.${NAMESPACES_CAPABILITY}`]: "boolean",
  ...under("Gateway", { selector: "labels", servers: "gatewayServers" }),
  ...under("KubernetesGateway", {
    gatewayClassName: "text",
    listeners: "listeners",
    infrastructure: "infrastructure",
    allowedListeners: "allowedListeners",
    addresses: "addresses",
    tls: "gatewayTls",
    backendTLS: "backendTls",
  }),
  ...under("HTTPRoute", { parentRefs: "list", hostnames: "list", rules: "routeRules" }),
  ...under("GRPCRoute", { parentRefs: "list", hostnames: "list", rules: "routeRules" }),
  ...under("TCPRoute", { parentRefs: "list", rules: "routeRules" }),
  ...under("TLSRoute", { parentRefs: "list", hostnames: "list", rules: "routeRules" }),
  ...under("UDPRoute", { parentRefs: "list", rules: "routeRules" }),
  ...under("ReferenceGrant", { from: "list", to: "list" }),
  ...under("ListenerSet", { parentRef: "gatewayRef", listeners: "listeners" }),
  ...under("BackendTLSPolicy", { targetRefs: "targets", validation: "backendValidation" }),
  ...under("RequestAuthentication", {
    ...under("targetRefs", TARGET_REF),
    "selector.matchLabels": "labels",
    ...under("jwtRules", {
      issuer: "text",
      audiences: "texts",
      jwks: "text",
      jwksUri: "text",
      jwks_uri: "text",
      ...under("fromHeaders", { name: "text", prefix: "string" }),
      fromParams: "texts",
      fromCookies: "texts",
      outputPayloadToHeader: "text",
      forwardOriginalToken: "boolean",
      ...under("outputClaimToHeaders", { header: "text", claim: "text" }),
      timeout: "time",
      spaceDelimitedClaims: "list",
    }),
  }),
  ...under("MeshConfig.extensionProviders", {
    name: "text",
    envoyExtAuthzGrpc: "authority",
    envoyExtAuthzHttp: "httpAuthority",
  }),
  ...under("AuthorizationPolicy", {
    action: ["AUDIT", "CUSTOM"],
    "provider.name": "text",
    [DRY_RUN_CAPABILITY]: "boolean",
    ...under("targetRefs", TARGET_REF),
  }),
};

/** A separate set, because agents that announce LATER do not support these. */
const TELEMETRY: Fields = {
  ...under("Telemetry", { selector: "mapping", tracing: "list" }),
  "MeshConfig.defaultProviders.tracing": "list",
  "Telemetry.accessLogging": "list",
  ...under("MeshConfig", {
    accessLogFile: "string",
    accessLogFormat: "string",
    accessLogEncoding: ["TEXT", "JSON"],
    "defaultProviders.accessLogging": "list",
    ...under("extensionProviders", {
      envoyFileAccessLog: "mapping",
      syslog: "mapping",
      envoyOtelAls: "mapping",
    }),
  }),
  "Telemetry.metrics": "list",
  "MeshConfig.defaultProviders.metrics": "list",
  "MeshConfig.extensionProviders.prometheus": "mapping",
  "MeshConfig.extensionProviders.opentelemetry": "mapping",
};

/**
 * MeshConfig fields that only report traffic. An agent that does not support them still enforces
 * the security settings beside them.
 */
export const REPORTING_FIELDS = [
  "defaultProviders",
  "accessLogFile",
  "accessLogFormat",
  "accessLogEncoding",
];

const KINDS_OF_EVERY_AGENT = [
  ...["VirtualService", "DestinationRule", "ServiceEntry", "WorkloadEntry"].flatMap((kind) =>
    ["v1", "v1beta1", "v1alpha3"].map((version) => `networking.istio.io/${version}/${kind}`),
  ),
  ...["PeerAuthentication", "AuthorizationPolicy"].flatMap((kind) =>
    ["v1", "v1beta1"].map((version) => `security.istio.io/${version}/${kind}`),
  ),
  "ironmesh.dev/v1/RateLimit",
  "ironmesh.dev/v1/Workload",
];

/** `KIND.FIELD`, or `KIND.FIELD=WORD` for each allowed value. */
const capabilitiesOf = (fields: Fields): string[] =>
  Object.entries(fields).flatMap(([path, form]) =>
    typeof form === "string" ? path : form.map((word) => `${path}=${word}`),
  );

/** The capabilities of every released agent, regardless of its announcement. */
export const ENFORCED_BY_ALL: readonly string[] = [
  ...KINDS_OF_EVERY_AGENT,
  ...capabilitiesOf(FIRST),
];
const KINDS_SINCE = [
  ...["Gateway", "Sidecar", "WorkloadGroup"].flatMap((kind) =>
    ["v1", "v1beta1", "v1alpha3"].map((version) => `networking.istio.io/${version}/${kind}`),
  ),
  ...["Gateway", "GatewayClass", "HTTPRoute", "ReferenceGrant"].flatMap((kind) =>
    ["v1", "v1beta1"].map((version) => `gateway.networking.k8s.io/${version}/${kind}`),
  ),
  "networking.istio.io/v1beta1/ProxyConfig",
  ...["GRPCRoute", "TCPRoute", "TLSRoute"].flatMap((kind) =>
    ["v1", "v1alpha3", "v1alpha2"].map((version) => `gateway.networking.k8s.io/${version}/${kind}`),
  ),
  "gateway.networking.k8s.io/v1alpha2/UDPRoute",
  "gateway.networking.k8s.io/v1/BackendTLSPolicy",
  "gateway.networking.k8s.io/v1/ListenerSet",
  "gateway.networking.k8s.io/v1alpha3/BackendTLSPolicy",
  "ironmesh.dev/v1/ConcurrencyLimit",
  "ironmesh.dev/v1/MeshConfig",
  "ironmesh.dev/v1/Rollout",
  "ironmesh.dev/v1/TaskWorkload",
  "security.istio.io/v1/RequestAuthentication",
  "security.istio.io/v1beta1/RequestAuthentication",
  "telemetry.istio.io/v1/Telemetry",
  "telemetry.istio.io/v1alpha1/Telemetry",
];
/** Kinds and fields that this version enforces and 0.1.0 does not. */
export const ENFORCED_SINCE: readonly string[] = [
  ...KINDS_SINCE,
  ...capabilitiesOf(LATER),
  ...capabilitiesOf(TELEMETRY),
];

/**
 * Field sets that are announced as one entry, because a hello holds at most 256. A released set
 * never changes, and later fields get a new set.
 */
export const FIELD_SETS: ReadonlyMap<string, readonly string[]> = new Map([
  ["fields@0.2.0", capabilitiesOf(LATER)],
  ["fields@telemetry", capabilitiesOf(TELEMETRY)],
]);

/** The capabilities that this build announces in its hello. */
export const ANNOUNCED: readonly string[] = [
  ...ENFORCED_BY_ALL,
  ...KINDS_SINCE,
  ...FIELD_SETS.keys(),
];

/** Maps `KIND.FIELD` to the form of its value, or to its allowed values. */
export const FIELDS: ReadonlyMap<string, FormName | readonly string[]> = new Map(
  Object.entries({ ...FIRST, ...LATER, ...TELEMETRY }),
);
