// What a cluster consists of: its endpoints, and how they are chosen and limited.
import type { Traffic } from "../../observe/metrics/request-metrics.ts";
import type { Cluster, ClusterLimits, ClusterSlots } from "../../policy/clusters.ts";
import type { Group } from "../../resilience/localities.ts";
import type { UpstreamPreamble } from "../connection/upstream-preamble.ts";
import type { HashKey } from "./hash-key.ts";
import type { Target } from "./http-upstream.ts";

/** What of a request may change the way in which endpoints without an agent are dialled. */
export interface RequestVariant {
  /** Lower case, without port. */
  readonly host?: string | undefined;
  readonly isHttp2?: boolean | undefined;
}
interface Differs {
  /** Servers are told the Host. */
  readonly byHost: boolean;
  /** They are asked in what the client speaks. */
  readonly byProtocol: boolean;
  view(variant: RequestVariant): ClusterView;
}

export interface ClusterView {
  /** As logs and metrics call it. */
  readonly name: string;
  /** What metrics say is called there; undefined: nobody the mesh knows. */
  readonly service: Traffic["service"] | undefined;
  readonly balancer: Cluster["balancer"];
  /** Undefined: endpoints are not chosen by hash. */
  readonly hashKey?: HashKey | undefined;
  readonly hashPlaces?: Cluster["hashPlaces"];
  readonly warmup?: Cluster["warmup"];
  /** Undefined: the caller prefers none. */
  readonly groups?: readonly Group[] | undefined;
  readonly outlier: Cluster["outlier"];
  readonly greetings?: UpstreamPreamble | undefined;
  readonly limits: ClusterLimits;
  /** Undefined for a local app without limits: nothing is counted. */
  readonly slots: ClusterSlots | undefined;
  /** Of a local app: by which limits it was made. Other ones need another cluster. */
  readonly settings?: string | undefined;
  readonly targets: readonly Target[];
  readonly endsWithHost?: Cluster["endsWithHost"];
  /** One endpoint, at another of its addresses. */
  readonly only?: { readonly id: string; readonly address: string } | undefined;
  /** Of TLS to servers outside the mesh. Absent: none is dialled. */
  readonly serverName?: string | undefined;
  /** The requests that it is for. Absent: any. */
  readonly variant?: RequestVariant | undefined;
  /** Requests are carried otherwise by what is asked of. Absent: all are alike. */
  readonly differs?: Differs | undefined;
  /** Host names that targets are the addresses of, and the view anew, as these are known by then. Absent: there are none. */
  readonly lookups?: { readonly names: readonly string[]; renew(): ClusterView } | undefined;
}
