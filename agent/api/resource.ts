// Names of resources, and typed accessors for their specs. No schema is loaded here, so an agent
// that starts from disk does not load zod. Only parse-resource.ts creates ResourceDocuments.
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
import { groupOf, type Kind, kindOf } from "./kinds.ts";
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
