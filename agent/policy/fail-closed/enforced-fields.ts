// The one list of what this version can enforce, field by field: agents announce it, closed-form.ts closes by it, and a test compares
// it with the schemas. It names the fields that guard something; a field inside one that does not (a load balancer's) is not listed.
// Data only, because every agent loads it when it starts.
import {
  AUTHORITY_KEY,
  CLAIM_CAPABILITY,
  HEADER_CAPABILITY,
} from "../../api/schema/policy-values.ts";
import type { FormName } from "./value-forms.ts";

/** A field with the form of its value, or the words that it may hold: those are announced one by one. */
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
/** Since 0.1.0. One that does not know all of them dials by mTLS alone (closed-routing.ts). */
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

/** Of 0.1.0, and so of every agent there is: this list never changes. */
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

/** What agents announce that do not enforce a policy whose annotation says that it is a dry run. No field of a spec. */
export const DRY_RUN_CAPABILITY = "dry-run";

const TARGET_REF: Fields = {
  kind: ["Service", "ServiceEntry", "Gateway", "GatewayClass"],
  group: "string",
  name: "text",
};

/** Inside a list of paths: what agents announce that read templates there. */
export const TEMPLATE_CAPABILITY = "{*}";
const TEMPLATES: Fields = Object.fromEntries(
  ["paths", "notPaths"].map((name) => [`to.operation.${name}.${TEMPLATE_CAPABILITY}`, "boolean"]),
);

/** Among the headers of a match: what agents announce that route by claims. */
export const ROUTE_CLAIMS_CAPABILITY = "@claims";

/** The same of parameters that need only be there, in Istio's older words. */
export const PRESENCE_CAPABILITY = "@presence";

/** Inside exportTo: what agents announce that read other namespaces there than all. */
export const NAMESPACES_CAPABILITY = "@namespaces";
/** Inside a VirtualService's `gateways`: what agents announce that know others than `mesh`. */
export const GATEWAYS_CAPABILITY = "@names";

/** Of a VirtualService's HTTP routes: what agents announce that know all parts of their fields that came after 0.1.0 (closed-routing.ts). */
export const ROUTE_PARTS_CAPABILITY = "@parts";

/** Of ServiceEntries: what agents announce that find services without virtual addresses on all ports, and by blocks. */
export const ORIGINAL_DST_CAPABILITY = "@anywhere";

/** Since 0.1.0. A new field belongs here, and it may only narrow what the fields beside it say: an agent that does not know it
 *  leaves it out of a DENY rule. What widens them must be a new word or form of theirs (docs/decisions/0040-closed-forms.md). */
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

/** A set of its own: agents that announce LATER do not know these. */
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

/** Fields of a MeshConfig that only report traffic. An agent that does not know them still enforces the guards beside them. */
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

/** `KIND.FIELD`, or `KIND.FIELD=WORD` for each word that a field may hold. */
const capabilitiesOf = (fields: Fields): string[] =>
  Object.entries(fields).flatMap(([path, form]) =>
    typeof form === "string" ? path : form.map((word) => `${path}=${word}`),
  );

/** What every agent ever released enforces, whatever one claims. */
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

/** Fields that are announced as one word, because a hello holds 256. The set of a released version never changes: later fields get one of their own. */
export const FIELD_SETS: ReadonlyMap<string, readonly string[]> = new Map([
  ["fields@0.2.0", capabilitiesOf(LATER)],
  ["fields@telemetry", capabilitiesOf(TELEMETRY)],
]);

/** What an agent of this version says in its hello. */
export const ANNOUNCED: readonly string[] = [
  ...ENFORCED_BY_ALL,
  ...KINDS_SINCE,
  ...FIELD_SETS.keys(),
];

/** By `KIND.FIELD`: the form of its value, or its words. */
export const FIELDS: ReadonlyMap<string, FormName | readonly string[]> = new Map(
  Object.entries({ ...FIRST, ...LATER, ...TELEMETRY }),
);
