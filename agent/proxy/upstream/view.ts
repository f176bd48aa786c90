// The configuration of an upstream cluster: its endpoints, load balancing settings and limits.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Traffic } from "#agent/observe/metrics/request-metrics.ts";
import type { Cluster, ClusterLimits, ClusterSlots, Endpoint } from "#agent/policy/clusters.ts";
import type { UpstreamPreamble } from "#agent/proxy/connection/upstream-preamble.ts";
import type { Group } from "#agent/resilience/localities.ts";
import type { HashKey } from "./hash-key.ts";
import type { Target } from "./http-upstream.ts";

/** The request properties that can change how endpoints without an agent are dialled. */
export interface RequestVariant {
  /** Lower case, without the port. */
  readonly host?: string | undefined;
  readonly isHttp2?: boolean | undefined;
}
interface Differs {
  /** The request's Host determines the SNI or the endpoint. */
  readonly byHost: boolean;
  /** The upstream uses the client's HTTP version. */
  readonly byProtocol: boolean;
  view(variant: RequestVariant): ClusterView;
}

/** An undeclared port of a virtual IP. */
export interface UndeclaredPort extends OriginalDestination {
  /** False for a container, which the host's firewall may keep from the host's own ports. */
  readonly isFromHost: boolean;
  readonly isUdp: boolean;
}

export interface ClusterView {
  /** The name in logs and metrics. */
  readonly name: string;
  /** The destination service for metrics. Undefined if it is outside the mesh. */
  readonly service: Traffic["service"] | undefined;
  readonly balancer: Cluster["balancer"];
  /** Undefined unless consistent hashing is used. */
  readonly hashKey?: HashKey | undefined;
  readonly hashTableSize?: Cluster["hashTableSize"];
  readonly warmup?: Cluster["warmup"];
  /** Locality groups. Undefined if the client has no preference. */
  readonly groups?: readonly Group[] | undefined;
  readonly outlier: Cluster["outlier"];
  readonly greetings?: UpstreamPreamble | undefined;
  readonly limits: ClusterLimits;
  /** Undefined for a local app without limits, for which nothing is counted. */
  readonly slots: ClusterSlots | undefined;
  readonly isLocalApp?: true;
  /** For a local app, the limits that it was created with. Other limits need a new cluster. */
  readonly settings?: string | undefined;
  readonly targets: readonly Target[];
  /** The unready and drained endpoints that have `closeAfterDownMs`, or whose HealthCheck closes connections. */
  readonly closing?: readonly Endpoint[] | undefined;
  readonly endsWithHost?: Cluster["endsWithHost"];
  /** Restricts the cluster to one endpoint, at another of its addresses. */
  readonly only?: { readonly id: string; readonly address: string } | undefined;
  /** Set if the cluster passes this port through. */
  readonly undeclared?: UndeclaredPort | undefined;
  /** The SNI for TLS origination. Absent if there is none. */
  readonly serverName?: string | undefined;
  /** The variant of requests that this view serves. Absent: all requests. */
  readonly variant?: RequestVariant | undefined;
  /** Set if requests need different views, depending on their properties. */
  readonly differs?: Differs | undefined;
  /**
   * The host names behind the targets, and a function that rebuilds the view from the latest DNS
   * results. Absent if there are none.
   */
  readonly lookups?: { readonly names: readonly string[]; renew(): ClusterView } | undefined;
}
