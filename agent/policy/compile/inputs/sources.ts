// Groups the resources of a compile by kind and sorts them by precedence. Also defines the list
// that collects compile problems.

import { type Kind, kindOf } from "../../../api/kinds.ts";
import type { DestinationRuleSpec } from "../../../api/networking/destination-rule.ts";
import {
  readAuthorizationPolicy,
  readBackendTlsPolicy,
  readConcurrencyLimit,
  readDestinationRule,
  readGateway,
  readGatewayClass,
  readGrpcRoute,
  readHttpRoute,
  readKubernetesGateway,
  readListenerSet,
  readMeshConfig,
  readPeerAuthentication,
  readProxyConfig,
  readRateLimit,
  readReferenceGrant,
  readRequestAuthentication,
  readRollout,
  readServiceEntry,
  readSidecar,
  readTcpRoute,
  readTelemetry,
  readTlsRoute,
  readUdpRoute,
  readVirtualService,
  readWorkload,
  readWorkloadEntry,
  type SpecOfKind,
  titleOf,
} from "../../../api/resource.ts";
import type { ResourceDocument } from "../../../api/schema/document.ts";
import { closedFor, failClosedForm } from "../../fail-closed/closed-form.ts";
import { type WholeVirtualService, withDelegates } from "./delegates.ts";
import { type WholeGateway, withListenerSets } from "./listener-sets.ts";
import type { ProblemList, Rule } from "./rule.ts";

export type Sources = {
  readonly [K in Exclude<Kind, Whole>]: readonly Rule<SpecOfKind[K]>[];
} & {
  readonly VirtualService: readonly Rule<WholeVirtualService>[];
  readonly KubernetesGateway: readonly Rule<WholeGateway>[];
};
/**
 * Kinds that are merged with others, the kinds merged into them, and the kinds that only the server
 * reads.
 */
type Whole =
  | "VirtualService"
  | "KubernetesGateway"
  | "ListenerSet"
  | "WorkloadGroup"
  | "TaskWorkload";
export type DestinationRule = Rule<DestinationRuleSpec>;

/**
 * Sorts by Istio's precedence: oldest first, then by name and namespace. A resource without a
 * timestamp counts as oldest.
 */
export function sortSources(
  resources: readonly ResourceDocument[],
  problems: ProblemList,
): Sources {
  const inOrder = [...resources].sort(byAge).flatMap((doc) => enforceable(doc, problems));
  const all = <Spec>(kind: Kind, read: (doc: ResourceDocument) => Spec): Rule<Spec>[] =>
    inOrder
      .filter((doc) => kindOf(doc) === kind)
      .sort(kind.endsWith("Route") || kind === "ListenerSet" ? byAgeAndNamespace : () => 0)
      .map((doc) => ({
        name: doc.metadata.name,
        namespace: doc.metadata.namespace,
        labels: doc.metadata.labels ?? {},
        annotations: doc.metadata.annotations,
        title: titleOf(doc),
        spec: read(doc),
        ...(doc.status === undefined ? {} : { status: doc.status }),
      }));
  return {
    VirtualService: withDelegates(all("VirtualService", readVirtualService), problems),
    DestinationRule: all("DestinationRule", readDestinationRule),
    Gateway: all("Gateway", readGateway),
    ServiceEntry: all("ServiceEntry", readServiceEntry),
    WorkloadEntry: all("WorkloadEntry", readWorkloadEntry),
    Sidecar: all("Sidecar", readSidecar),
    ProxyConfig: all("ProxyConfig", readProxyConfig),
    PeerAuthentication: all("PeerAuthentication", readPeerAuthentication),
    RequestAuthentication: all("RequestAuthentication", readRequestAuthentication),
    AuthorizationPolicy: all("AuthorizationPolicy", readAuthorizationPolicy),
    Telemetry: all("Telemetry", readTelemetry),
    RateLimit: all("RateLimit", readRateLimit),
    ConcurrencyLimit: all("ConcurrencyLimit", readConcurrencyLimit),
    Rollout: all("Rollout", readRollout),
    MeshConfig: all("MeshConfig", readMeshConfig),
    Workload: all("Workload", readWorkload),
    KubernetesGateway: withListenerSets(
      all("KubernetesGateway", readKubernetesGateway),
      all("ListenerSet", readListenerSet),
      problems,
    ),
    GatewayClass: all("GatewayClass", readGatewayClass),
    HTTPRoute: all("HTTPRoute", readHttpRoute),
    ReferenceGrant: all("ReferenceGrant", readReferenceGrant),
    GRPCRoute: all("GRPCRoute", readGrpcRoute),
    TCPRoute: all("TCPRoute", readTcpRoute),
    TLSRoute: all("TLSRoute", readTlsRoute),
    UDPRoute: all("UDPRoute", readUdpRoute),
    BackendTLSPolicy: all("BackendTLSPolicy", readBackendTlsPolicy),
  };
}

const byAge = ({ metadata: a }: ResourceDocument, { metadata: b }: ResourceDocument): number =>
  compareText(a.creationTimestamp ?? "", b.creationTimestamp ?? "") ||
  compareText(a.name, b.name) ||
  compareText(a.namespace, b.namespace);

/** The Gateway API's precedence, which compares the namespace before the name. */
const byAgeAndNamespace = (a: ResourceDocument, b: ResourceDocument): number =>
  compareText(a.metadata.creationTimestamp ?? "", b.metadata.creationTimestamp ?? "") ||
  compareText(a.metadata.namespace, b.metadata.namespace) ||
  compareText(a.metadata.name, b.metadata.name);

/** Avoids localeCompare, because hosts with different locales must agree. */
const compareText = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0);

/**
 * Replaces a document that has unsupported fields with its fail-closed form, so that the rest of
 * the version can be served. A server that has the agent's capabilities has already done this.
 */
function enforceable(
  doc: ResourceDocument,
  problems: ProblemList,
): ResourceDocument | readonly ResourceDocument[] {
  const { document = [], unknown } = failClosedForm(doc);
  const parts = unknown.length > 0 ? unknown : closedFor(doc);
  if (parts.length > 0) problems.closed(titleOf(doc), parts);
  return document;
}
