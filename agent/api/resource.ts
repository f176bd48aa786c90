// The resource kinds, their names, and typed accessors for their specs. No schema is loaded here,
// so an agent that starts from disk does not load zod. Only parse-resource.ts creates
// ResourceDocuments.
import type { BackendTlsPolicySpec } from "./gateway-api/backend-tls-policy.ts";
import type { TcpRouteSpec, TlsRouteSpec, UdpRouteSpec } from "./gateway-api/connection-route.ts";
import type {
  GatewayClassSpec,
  ListenersSpec,
  ReferenceGrantSpec,
} from "./gateway-api/gateway-api.ts";
import type { GrpcRouteSpec } from "./gateway-api/grpc-route.ts";
import type { HttpRouteSpec } from "./gateway-api/http-route.ts";
import type { ListenerSetSpec } from "./gateway-api/listener-set.ts";
import type { ConcurrencyLimitSpec } from "./ironmesh/concurrency-limit.ts";
import type { MeshConfigSpec } from "./ironmesh/mesh-config.ts";
import type { RateLimitSpec } from "./ironmesh/rate-limit.ts";
import type { RolloutSpec } from "./ironmesh/rollout.ts";
import type { TaskWorkloadSpec } from "./ironmesh/task-workload.ts";
import type { WorkloadSpec, WrittenWorkloadSpec } from "./ironmesh/workload.ts";
import type { DestinationRuleSpec } from "./networking/destination-rule.ts";
import type { GatewaySpec } from "./networking/gateway.ts";
import type { ProxyConfigSpec } from "./networking/proxy-config.ts";
import type { ServiceEntrySpec, WorkloadEntrySpec } from "./networking/service-entry.ts";
import type { SidecarSpec } from "./networking/sidecar.ts";
import type { VirtualServiceSpec } from "./networking/virtual-service.ts";
import type { WorkloadGroupSpec } from "./networking/workload-group.ts";
import type { ResourceDocument } from "./schema/document.ts";
import type { RequestAuthenticationSpec } from "./security/request-authentication.ts";
import type { AuthorizationPolicySpec, PeerAuthenticationSpec } from "./security/security.ts";
import type { TelemetrySpec } from "./telemetry/telemetry.ts";

export interface SpecOfKind {
  VirtualService: VirtualServiceSpec;
  DestinationRule: DestinationRuleSpec;
  Gateway: GatewaySpec;
  ServiceEntry: ServiceEntrySpec;
  WorkloadEntry: WorkloadEntrySpec;
  WorkloadGroup: WorkloadGroupSpec;
  Sidecar: SidecarSpec;
  ProxyConfig: ProxyConfigSpec;
  PeerAuthentication: PeerAuthenticationSpec;
  RequestAuthentication: RequestAuthenticationSpec;
  AuthorizationPolicy: AuthorizationPolicySpec;
  Telemetry: TelemetrySpec;
  RateLimit: RateLimitSpec;
  ConcurrencyLimit: ConcurrencyLimitSpec;
  Rollout: RolloutSpec;
  MeshConfig: MeshConfigSpec;
  Workload: WorkloadSpec;
  TaskWorkload: TaskWorkloadSpec;
  /** Gateway API's `Gateway`. */
  KubernetesGateway: ListenersSpec;
  GatewayClass: GatewayClassSpec;
  HTTPRoute: HttpRouteSpec;
  ReferenceGrant: ReferenceGrantSpec;
  GRPCRoute: GrpcRouteSpec;
  TCPRoute: TcpRouteSpec;
  TLSRoute: TlsRouteSpec;
  UDPRoute: UdpRouteSpec;
  BackendTLSPolicy: BackendTlsPolicySpec;
  ListenerSet: ListenerSetSpec;
}
export type Kind = keyof SpecOfKind;

interface KindInfo {
  readonly group: string;
  /** The `kind` in documents, if it differs from the name in this code. */
  readonly documentKind?: string;
  /** The served versions, which all share one schema. We write the first. */
  readonly versions: readonly string[];
  /** The lower-case plural and the short names that the CLI accepts. */
  readonly plural: string;
  readonly shortNames: readonly string[];
}

const NETWORKING = { group: "networking.istio.io", versions: ["v1", "v1beta1", "v1alpha3"] };
const OURS = { group: "ironmesh.dev", versions: ["v1"] };
const GATEWAY_API = { group: "gateway.networking.k8s.io", versions: ["v1", "v1beta1"] };
/** These routes were served as alpha versions for years before v1. */
const OLDER_ROUTES = { ...GATEWAY_API, versions: ["v1", "v1alpha3", "v1alpha2"] };
const SECURITY = { group: "security.istio.io", versions: ["v1", "v1beta1"] };

export const KINDS: Readonly<Record<Kind, KindInfo>> = {
  VirtualService: { ...NETWORKING, plural: "virtualservices", shortNames: ["vs"] },
  DestinationRule: { ...NETWORKING, plural: "destinationrules", shortNames: ["dr"] },
  Gateway: { ...NETWORKING, plural: "gateways", shortNames: ["gw"] },
  ServiceEntry: { ...NETWORKING, plural: "serviceentries", shortNames: ["se"] },
  WorkloadEntry: { ...NETWORKING, plural: "workloadentries", shortNames: ["we"] },
  WorkloadGroup: { ...NETWORKING, plural: "workloadgroups", shortNames: ["wg"] },
  Sidecar: { ...NETWORKING, plural: "sidecars", shortNames: ["sc"] },
  ProxyConfig: {
    group: NETWORKING.group,
    versions: ["v1beta1"],
    plural: "proxyconfigs",
    shortNames: ["pc"],
  },
  PeerAuthentication: { ...SECURITY, plural: "peerauthentications", shortNames: ["pa"] },
  RequestAuthentication: { ...SECURITY, plural: "requestauthentications", shortNames: ["ra"] },
  AuthorizationPolicy: { ...SECURITY, plural: "authorizationpolicies", shortNames: ["ap"] },
  Telemetry: {
    group: "telemetry.istio.io",
    versions: ["v1", "v1alpha1"],
    plural: "telemetries",
    shortNames: [],
  },
  RateLimit: { ...OURS, plural: "ratelimits", shortNames: ["rl"] },
  ConcurrencyLimit: { ...OURS, plural: "concurrencylimits", shortNames: ["cl"] },
  Rollout: { ...OURS, plural: "rollouts", shortNames: ["ro"] },
  MeshConfig: { ...OURS, plural: "meshconfigs", shortNames: ["mc"] },
  Workload: {
    ...OURS,
    plural: "workloads",
    shortNames: ["wl"],
  },
  TaskWorkload: { ...OURS, plural: "taskworkloads", shortNames: ["twl"] },
  KubernetesGateway: {
    ...GATEWAY_API,
    documentKind: "Gateway",
    plural: "kubernetesgateways",
    shortNames: ["gtw"],
  },
  GatewayClass: { ...GATEWAY_API, plural: "gatewayclasses", shortNames: ["gc"] },
  HTTPRoute: { ...GATEWAY_API, plural: "httproutes", shortNames: [] },
  ReferenceGrant: { ...GATEWAY_API, plural: "referencegrants", shortNames: ["refgrant"] },
  GRPCRoute: { ...OLDER_ROUTES, plural: "grpcroutes", shortNames: [] },
  TCPRoute: { ...OLDER_ROUTES, plural: "tcproutes", shortNames: [] },
  TLSRoute: { ...OLDER_ROUTES, plural: "tlsroutes", shortNames: [] },
  UDPRoute: {
    group: GATEWAY_API.group,
    versions: ["v1alpha2"],
    plural: "udproutes",
    shortNames: [],
  },
  BackendTLSPolicy: {
    group: GATEWAY_API.group,
    versions: ["v1", "v1alpha3"],
    plural: "backendtlspolicies",
    shortNames: ["btlspolicy"],
  },
  ListenerSet: {
    group: GATEWAY_API.group,
    versions: ["v1"],
    plural: "listenersets",
    shortNames: ["lset"],
  },
};
export const KIND_NAMES: readonly Kind[] = [
  "VirtualService",
  "DestinationRule",
  "Gateway",
  "ServiceEntry",
  "WorkloadEntry",
  "WorkloadGroup",
  "Sidecar",
  "ProxyConfig",
  "PeerAuthentication",
  "RequestAuthentication",
  "AuthorizationPolicy",
  "Telemetry",
  "RateLimit",
  "ConcurrencyLimit",
  "Rollout",
  "MeshConfig",
  "Workload",
  "TaskWorkload",
  "KubernetesGateway",
  "GatewayClass",
  "HTTPRoute",
  "ReferenceGrant",
  "GRPCRoute",
  "TCPRoute",
  "TLSRoute",
  "UDPRoute",
  "BackendTLSPolicy",
  "ListenerSet",
];

/** The `apiVersion` and `kind` to write in a document. */
export const typeOf = (kind: Kind): Pick<ResourceDocument, "apiVersion" | "kind"> => {
  const { group, versions, documentKind = kind } = KINDS[kind];
  return { apiVersion: `${group}/${versions[0]}`, kind: documentKind };
};

/** Every supported `apiVersion/kind`, for the hello message. */
export const SUPPORTED_KINDS: readonly string[] = KIND_NAMES.flatMap((kind) =>
  KINDS[kind].versions.map((version) => `${KINDS[kind].group}/${version}/${typeOf(kind).kind}`),
);

export const isKind = (name: string): name is Kind => Object.hasOwn(KINDS, name);
export const groupOf = (apiVersion: string): string =>
  apiVersion.includes("/") ? apiVersion.slice(0, apiVersion.indexOf("/")) : "";

/**
 * Returns the Kind of a supported document. Two API groups define `Gateway`, and the plain name
 * means Istio's.
 */
export const kindOf = ({
  apiVersion,
  kind,
}: Pick<ResourceDocument, "apiVersion" | "kind">): string =>
  kind === "Gateway" && groupOf(apiVersion) === GATEWAY_API.group ? "KubernetesGateway" : kind;

/** `GROUP/KIND/NAMESPACE/NAME`, which identifies a resource regardless of its API version. */
export const refOf = (doc: Pick<ResourceDocument, "apiVersion" | "kind" | "metadata">): string =>
  `${groupOf(doc.apiVersion)}/${doc.kind}/${doc.metadata.namespace}/${doc.metadata.name}`;

/** The name for messages: `VirtualService default/reviews`. */
export const titleOf = (doc: Pick<ResourceDocument, "kind" | "metadata">): string =>
  `${doc.kind} ${doc.metadata.namespace}/${doc.metadata.name}`;

function specOf<K extends Kind>(doc: ResourceDocument, kind: K): SpecOfKind[K] {
  if (kindOf(doc) !== kind) throw new Error(`expected a ${kind}, got a ${doc.kind}`);
  // parseResource validated the spec against this kind's schema, which has no transforms or
  // defaults.
  return doc.spec as SpecOfKind[K];
}

export const readVirtualService = (doc: ResourceDocument) => specOf(doc, "VirtualService");
export const readDestinationRule = (doc: ResourceDocument) => specOf(doc, "DestinationRule");
export const readGateway = (doc: ResourceDocument) => specOf(doc, "Gateway");
export const readServiceEntry = (doc: ResourceDocument) => specOf(doc, "ServiceEntry");
export const readWorkloadEntry = (doc: ResourceDocument) => specOf(doc, "WorkloadEntry");
export const readWorkloadGroup = (doc: ResourceDocument) => specOf(doc, "WorkloadGroup");
export const readSidecar = (doc: ResourceDocument) => specOf(doc, "Sidecar");
export const readProxyConfig = (doc: ResourceDocument) => specOf(doc, "ProxyConfig");
export const readPeerAuthentication = (doc: ResourceDocument) => specOf(doc, "PeerAuthentication");
export const readRequestAuthentication = (doc: ResourceDocument) =>
  specOf(doc, "RequestAuthentication");
export const readAuthorizationPolicy = (doc: ResourceDocument) =>
  specOf(doc, "AuthorizationPolicy");
export const readConcurrencyLimit = (doc: ResourceDocument) => specOf(doc, "ConcurrencyLimit");
export const readTelemetry = (doc: ResourceDocument) => specOf(doc, "Telemetry");
export const readRollout = (doc: ResourceDocument) => specOf(doc, "Rollout");
export const readRateLimit = (doc: ResourceDocument) => specOf(doc, "RateLimit");
export const readMeshConfig = (doc: ResourceDocument) => specOf(doc, "MeshConfig");
export function readWorkload(doc: ResourceDocument): WorkloadSpec {
  const spec: WrittenWorkloadSpec = specOf(doc, "Workload");
  return spec.hosts === undefined ? { ...spec, hosts: [] } : (spec as WorkloadSpec);
}
export const readTaskWorkload = (doc: ResourceDocument) => specOf(doc, "TaskWorkload");
export const readKubernetesGateway = (doc: ResourceDocument) => specOf(doc, "KubernetesGateway");
export const readGatewayClass = (doc: ResourceDocument) => specOf(doc, "GatewayClass");
export const readHttpRoute = (doc: ResourceDocument) => specOf(doc, "HTTPRoute");
export const readGrpcRoute = (doc: ResourceDocument) => specOf(doc, "GRPCRoute");
export const readTcpRoute = (doc: ResourceDocument) => specOf(doc, "TCPRoute");
export const readTlsRoute = (doc: ResourceDocument) => specOf(doc, "TLSRoute");
export const readUdpRoute = (doc: ResourceDocument) => specOf(doc, "UDPRoute");
export const readBackendTlsPolicy = (doc: ResourceDocument) => specOf(doc, "BackendTLSPolicy");
export const readListenerSet = (doc: ResourceDocument) => specOf(doc, "ListenerSet");
export const readReferenceGrant = (doc: ResourceDocument) => specOf(doc, "ReferenceGrant");

/**
 * Serialises with sorted keys, so that equal values give equal bytes and can be compared and
 * hashed.
 */
export function canonicalJson(value: unknown): string {
  return JSON.stringify(value, (_key, inner: unknown) => {
    if (typeof inner !== "object" || inner === null || Array.isArray(inner)) return inner;
    const sorted: [string, unknown][] = Object.entries(inner);
    return Object.fromEntries(sorted.sort(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0)));
  });
}
