// The table of resource kinds. Every list of kinds in the agent, the server and the CLI derives
// from it. It imports no schema, so an agent that starts from disk does not load zod.
// docs/development/adding-a-kind.md shows how to add a row.

interface KindInfo extends Partial<PolicyInfo> {
  /** Empty for the Kubernetes core group. */
  readonly group: string;
  /** The served versions, which all share one schema. We write the first. */
  readonly versions: readonly string[];
  /** The `kind` in documents, if it differs from the name in this code. */
  readonly documentKind?: string;
  /** The lower-case plural that the CLI accepts. */
  readonly plural: string;
  /** The short names that the CLI accepts. They include those of Istio's and Gateway API's CRDs. */
  readonly shortNames: readonly string[];
  /**
   * The target of a resource:
   * - `workloads`: a policy for the Workloads that it selects.
   * - `services`: a rule for the services that it names.
   * - `parentRefs`: a Gateway API route for the Gateways and services in its `parentRefs`.
   * - `endpoints`: it declares Workloads or endpoints.
   * - `gateways`: it declares listeners, or permits their references.
   * - `egress`: it limits the services that workloads see.
   * - `changes`: the server checks changes of other resources against it.
   * - `mesh`: settings of the whole mesh.
   */
  readonly appliesTo:
    | "workloads"
    | "services"
    | "parentRefs"
    | "endpoints"
    | "gateways"
    | "egress"
    | "changes"
    | "mesh";
  /** Whether routing rules refer to a resource by its name, as a parent or a delegate. */
  readonly isReferenced: boolean;
  /**
   * The hosts that receive a resource:
   * - `all`: every host.
   * - `namespace`: hosts with a workload of its namespace. Every host receives a resource that is in
   *   the root namespace or targets a Gateway. An AuthorizationPolicy goes only to the hosts
   *   of the Workloads that it selects, if there are any.
   * - `hosts`: the hosts that it names.
   * - `none`: only the server reads it.
   */
  readonly sentTo: "all" | "namespace" | "hosts" | "none";
  /** The least role that may write the kind. registry/auth/writer-rules.ts restricts writers. */
  readonly role: "writer" | "admin";
  /**
   * The services that an agent recompiles after a change (policy/compile/unit-reach.ts):
   * - `targets`: those in its `targetRefs`.
   * - `named`: those that any string of its spec may name.
   * - `all`: every service. This is always correct, and the slowest.
   * - `custom`: a function in unit-reach.ts decides.
   */
  readonly recompiles: "targets" | "named" | "all" | "custom";
  /**
   * The fail-closed form for an agent that does not support the kind (ADR 40). `deny` denies all
   * traffic to the selected workloads. Use `ignore` only for a kind that restricts no access.
   */
  readonly ifUnsupported: "deny" | "ignore";
  /**
   * The fail-closed form of a resource that has an unsupported field:
   * - `drop`: the agent ignores the whole resource.
   * - `custom`: a function in policy/fail-closed/closed-form.ts rewrites it.
   *
   * Every kind that agents receive has one.
   */
  readonly ifFieldUnsupported?: "drop" | "custom";
}

/** The further columns of the kinds that apply to `workloads`. */
interface PolicyInfo {
  /**
   * The effect of a policy in the root namespace that has a selector. It selects in the whole `mesh`,
   * selects only in that `namespace`, or is `ignored`.
   */
  readonly rootSelector: "mesh" | "namespace" | "ignored";
  /** Whether `targetRef` may stand for a list of one in `targetRefs`. */
  readonly hasTargetRef: boolean;
  /** Whether agents match its values against each request. They then count against a namespace's quota. */
  readonly matchesRequests: boolean;
}

type Row = KindInfo &
  (PolicyInfo | { appliesTo: Exclude<KindInfo["appliesTo"], "workloads"> }) &
  (Required<Pick<KindInfo, "ifFieldUnsupported">> | { sentTo: "none" });

const NETWORKING = { group: "networking.istio.io", versions: ["v1", "v1beta1", "v1alpha3"] };
const SECURITY = { group: "security.istio.io", versions: ["v1", "v1beta1"] };
const IRONMESH = { group: "ironmesh.dev", versions: ["v1"] };
const GATEWAY_API = { group: "gateway.networking.k8s.io", versions: ["v1", "v1beta1"] };
const ROUTE = {
  group: GATEWAY_API.group,
  shortNames: [],
  appliesTo: "parentRefs",
  isReferenced: false,
  sentTo: "all",
  role: "writer",
  recompiles: "custom",
  ifUnsupported: "ignore",
  ifFieldUnsupported: "drop",
} as const;
const PLUGIN = {
  group: "extensions.istio.io",
  versions: ["v1alpha1"],
  shortNames: [],
  appliesTo: "workloads",
  rootSelector: "mesh",
  hasTargetRef: false,
  matchesRequests: false,
  isReferenced: false,
  sentTo: "namespace",
  role: "admin", // its code runs in agents that serve other namespaces too
  recompiles: "targets",
  ifUnsupported: "deny",
  ifFieldUnsupported: "custom",
} as const;
/** These routes were served as alpha versions for years before v1. */
const ALPHA_ROUTE_VERSIONS = ["v1", "v1alpha3", "v1alpha2"];

const TABLE = {
  VirtualService: {
    ...NETWORKING,
    plural: "virtualservices",
    shortNames: ["vs"],
    appliesTo: "services",
    isReferenced: true,
    sentTo: "all",
    role: "writer",
    recompiles: "custom",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  DestinationRule: {
    ...NETWORKING,
    plural: "destinationrules",
    shortNames: ["dr"],
    appliesTo: "services",
    isReferenced: false,
    sentTo: "all",
    role: "writer",
    recompiles: "custom",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  Gateway: {
    ...NETWORKING,
    plural: "gateways",
    shortNames: ["gw"],
    appliesTo: "gateways",
    isReferenced: true,
    sentTo: "all",
    role: "admin",
    recompiles: "custom",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  ServiceEntry: {
    ...NETWORKING,
    plural: "serviceentries",
    shortNames: ["se"],
    appliesTo: "services",
    isReferenced: false,
    sentTo: "all",
    role: "admin",
    recompiles: "custom",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  WorkloadEntry: {
    ...NETWORKING,
    plural: "workloadentries",
    shortNames: ["we"],
    appliesTo: "endpoints",
    isReferenced: false,
    sentTo: "all",
    role: "admin",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  WorkloadGroup: {
    ...NETWORKING,
    plural: "workloadgroups",
    shortNames: ["wg"],
    appliesTo: "endpoints",
    isReferenced: false,
    sentTo: "none",
    role: "admin",
    recompiles: "all",
    ifUnsupported: "ignore",
  },
  Sidecar: {
    ...NETWORKING,
    plural: "sidecars",
    shortNames: ["sc"],
    appliesTo: "egress",
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "custom",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  ProxyConfig: {
    group: NETWORKING.group,
    versions: ["v1beta1"],
    plural: "proxyconfigs",
    shortNames: ["pc"],
    appliesTo: "workloads",
    rootSelector: "namespace",
    hasTargetRef: false,
    matchesRequests: false,
    isReferenced: false,
    sentTo: "namespace",
    role: "admin",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  PeerAuthentication: {
    ...SECURITY,
    plural: "peerauthentications",
    shortNames: ["pa"],
    appliesTo: "workloads",
    rootSelector: "ignored",
    hasTargetRef: false,
    matchesRequests: false,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "all",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  RequestAuthentication: {
    ...SECURITY,
    plural: "requestauthentications",
    shortNames: ["ra"],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: true,
    matchesRequests: false,
    isReferenced: false,
    sentTo: "all",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  OIDCAuthentication: {
    ...IRONMESH,
    plural: "oidcauthentications",
    shortNames: ["oidc"],
    appliesTo: "workloads",
    rootSelector: "namespace",
    hasTargetRef: true,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "admin", // agents send a secret of the mesh to the URL that it names
    recompiles: "targets",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  AuthorizationPolicy: {
    ...SECURITY,
    plural: "authorizationpolicies",
    shortNames: ["ap"],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: true,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  Telemetry: {
    group: "telemetry.istio.io",
    versions: ["v1", "v1alpha1"],
    plural: "telemetries",
    shortNames: [],
    appliesTo: "workloads",
    rootSelector: "namespace",
    hasTargetRef: true,
    matchesRequests: false,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  TrafficExtension: { ...PLUGIN, plural: "trafficextensions" },
  WasmPlugin: { ...PLUGIN, plural: "wasmplugins", hasTargetRef: true },
  EnvoyFilter: {
    ...PLUGIN,
    group: NETWORKING.group,
    versions: ["v1alpha3"],
    plural: "envoyfilters",
  },
  RateLimit: {
    ...IRONMESH,
    plural: "ratelimits",
    shortNames: ["rl"],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: false,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  BodyLimit: {
    ...IRONMESH,
    plural: "bodylimits",
    shortNames: [],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: true,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  ErrorPage: {
    ...IRONMESH,
    plural: "errorpages",
    shortNames: [],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: true,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  Compression: {
    ...IRONMESH,
    plural: "compressions",
    shortNames: [],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: true,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  ListenerPolicy: {
    ...IRONMESH,
    plural: "listenerpolicies",
    shortNames: [],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: true,
    matchesRequests: true,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  ConcurrencyLimit: {
    ...IRONMESH,
    plural: "concurrencylimits",
    shortNames: ["cl"],
    appliesTo: "workloads",
    rootSelector: "mesh",
    hasTargetRef: false,
    matchesRequests: false,
    isReferenced: false,
    sentTo: "namespace",
    role: "writer",
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  Rollout: {
    ...IRONMESH,
    plural: "rollouts",
    shortNames: ["ro"],
    appliesTo: "services",
    isReferenced: false,
    sentTo: "all",
    role: "writer",
    recompiles: "named",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  HealthCheck: {
    ...IRONMESH,
    plural: "healthchecks",
    shortNames: ["hc"],
    appliesTo: "services",
    isReferenced: false,
    sentTo: "all",
    role: "admin", // it makes the agents of any host send requests
    recompiles: "named",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  MeshConfig: {
    ...IRONMESH,
    plural: "meshconfigs",
    shortNames: ["mc"],
    appliesTo: "mesh",
    isReferenced: false,
    sentTo: "all",
    role: "admin",
    recompiles: "all",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  KubernetesCluster: {
    ...IRONMESH,
    plural: "kubernetesclusters",
    shortNames: ["kc"],
    appliesTo: "mesh",
    isReferenced: false,
    sentTo: "all",
    role: "admin",
    recompiles: "all",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  TrustDomain: {
    ...IRONMESH,
    plural: "trustdomains",
    shortNames: ["td"],
    appliesTo: "mesh",
    isReferenced: false,
    sentTo: "all",
    role: "admin",
    recompiles: "all",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  Workload: {
    ...IRONMESH,
    plural: "workloads",
    shortNames: ["wl"],
    appliesTo: "endpoints",
    isReferenced: false,
    sentTo: "hosts",
    role: "writer",
    recompiles: "named",
    ifUnsupported: "deny",
    ifFieldUnsupported: "custom",
  },
  TaskWorkload: {
    ...IRONMESH,
    plural: "taskworkloads",
    shortNames: ["twl"],
    appliesTo: "endpoints",
    isReferenced: false,
    sentTo: "none",
    role: "admin",
    recompiles: "all",
    ifUnsupported: "deny",
  },
  PolicyTest: {
    ...IRONMESH,
    plural: "policytests",
    shortNames: ["pt"],
    appliesTo: "changes",
    isReferenced: false,
    sentTo: "none",
    role: "writer",
    recompiles: "all",
    ifUnsupported: "ignore",
  },
  Delegation: {
    ...IRONMESH,
    plural: "delegations",
    shortNames: [],
    appliesTo: "changes",
    isReferenced: false,
    sentTo: "none",
    role: "admin",
    recompiles: "all",
    ifUnsupported: "ignore",
  },
  KubernetesGateway: {
    ...GATEWAY_API,
    documentKind: "Gateway",
    plural: "kubernetesgateways",
    shortNames: ["gtw"],
    appliesTo: "gateways",
    isReferenced: true,
    sentTo: "all",
    role: "admin",
    recompiles: "custom",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  GatewayClass: {
    ...GATEWAY_API,
    plural: "gatewayclasses",
    shortNames: ["gc"],
    appliesTo: "gateways",
    isReferenced: false,
    sentTo: "all",
    role: "admin",
    recompiles: "named",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  HTTPRoute: { ...ROUTE, versions: GATEWAY_API.versions, plural: "httproutes" },
  ReferenceGrant: {
    ...GATEWAY_API,
    plural: "referencegrants",
    shortNames: ["refgrant"],
    appliesTo: "gateways",
    isReferenced: false,
    sentTo: "all",
    role: "writer",
    recompiles: "all", // a grant may cover services without naming them
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  GRPCRoute: { ...ROUTE, versions: ALPHA_ROUTE_VERSIONS, plural: "grpcroutes" },
  TCPRoute: { ...ROUTE, versions: ALPHA_ROUTE_VERSIONS, plural: "tcproutes" },
  TLSRoute: { ...ROUTE, versions: ALPHA_ROUTE_VERSIONS, plural: "tlsroutes" },
  UDPRoute: { ...ROUTE, versions: ["v1", "v1alpha2"], plural: "udproutes" },
  BackendTLSPolicy: {
    group: GATEWAY_API.group,
    versions: ["v1", "v1alpha3"],
    plural: "backendtlspolicies",
    shortNames: ["btlspolicy"],
    appliesTo: "services",
    isReferenced: false,
    sentTo: "all",
    role: "writer",
    recompiles: "named",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "custom",
  },
  ListenerSet: {
    group: GATEWAY_API.group,
    versions: ["v1"],
    plural: "listenersets",
    shortNames: ["lset"],
    appliesTo: "gateways",
    isReferenced: true,
    sentTo: "all",
    role: "admin",
    recompiles: "named",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
  Namespace: {
    group: "",
    versions: ["v1"],
    plural: "namespaces",
    shortNames: ["ns"],
    appliesTo: "gateways",
    isReferenced: false,
    sentTo: "all",
    role: "admin", // its labels decide which Gateways a writer's routes may use
    recompiles: "targets",
    ifUnsupported: "ignore",
    ifFieldUnsupported: "drop",
  },
} as const satisfies Readonly<Record<string, Row>>;

export type Kind = keyof typeof TABLE;
export const KINDS: Readonly<Record<Kind, KindInfo>> = TABLE;
export const KIND_NAMES = Object.keys(TABLE) as readonly Kind[];

/**
 * The kinds with one of these values in a column. A `Record` with this key type does not compile
 * until it has an entry for a new kind.
 */
export type KindWith<Column extends keyof KindInfo, Value extends KindInfo[Column]> = {
  [K in Kind]: (typeof TABLE)[K] extends Record<Column, Value> ? K : never;
}[Kind];

export const isKind = (name: string): name is Kind => Object.hasOwn(KINDS, name);

/** True if `name` is a kind that has one of the values in the column. */
export const isKindWith = <Column extends keyof KindInfo, const Value extends KindInfo[Column]>(
  name: string,
  column: Column,
  ...values: readonly Value[]
): name is KindWith<Column, Value> => isKind(name) && values.includes(KINDS[name][column] as Value);

/** The kinds that have one of the values in the column, in the table's order. */
export const kindsWith = <Column extends keyof KindInfo, const Value extends KindInfo[Column]>(
  column: Column,
  ...values: readonly Value[]
): KindWith<Column, Value>[] =>
  Object.keys(TABLE).filter((name) => isKindWith(name, column, ...values));

interface DocumentType {
  readonly apiVersion: string;
  readonly kind: string;
}

/** Each served `apiVersion` of a kind. Those of the core group are only the version. */
export function apiVersionsOf(kind: Kind): string[] {
  const { group, versions } = KINDS[kind];
  return versions.map((version) => (group === "" ? version : `${group}/${version}`));
}

/** The `metadata.namespace` of a resource that is addressed by name. A Namespace is its own. */
export const namespaceFor = (kind: Kind, name: string, otherwise: string): string =>
  kind === "Namespace" ? name : otherwise;

/** The `apiVersion` and `kind` to write in a document. */
export function typeOf(kind: Kind): DocumentType {
  const [apiVersion = ""] = apiVersionsOf(kind);
  return { apiVersion, kind: KINDS[kind].documentKind ?? kind };
}

/** Every supported `apiVersion/kind`, for the hello message. */
export const SUPPORTED_KINDS: readonly string[] = KIND_NAMES.flatMap((kind) =>
  apiVersionsOf(kind).map((apiVersion) => `${apiVersion}/${typeOf(kind).kind}`),
);

export const groupOf = (apiVersion: string): string =>
  apiVersion.includes("/") ? apiVersion.slice(0, apiVersion.indexOf("/")) : "";

/**
 * Returns the Kind of a supported document. Two API groups define `Gateway`, and the plain name
 * means Istio's.
 */
export const kindOf = ({ apiVersion, kind }: DocumentType): string =>
  kind === "Gateway" && groupOf(apiVersion) === GATEWAY_API.group ? "KubernetesGateway" : kind;
