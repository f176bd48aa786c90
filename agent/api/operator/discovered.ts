// Types for the services and tasks that discovery sources (Consul, Mesos, Nomad, Kubernetes, files)
// report. Each source owns its part of the server's store. The data is persisted, so traffic does
// not change while a source is unavailable. See docs/tasks/platforms.md.
import type { PortRange } from "#agent/base/net/port-ranges.ts";
import type { TaskLocations } from "#agent/contracts/hosts/task-mark.ts";

type Labels = { readonly [name: string]: string };

/**
 * The source name of the Consul that is also the registry. Its services have no `source` field.
 */
export const REGISTRY_SOURCE = "consul";

/** A service reported by a source. It gets traffic only if no resource declares the same name. */
export interface DiscoveredService {
  /** A DNS label, unique in its namespace among all sources. */
  readonly name: string;
  /** Absent: REGISTRY_SOURCE. */
  readonly source?: string;
  /** Absent: `default`. */
  readonly namespace?: string;
  /** The protocol of a service without `ports`. Empty: detected from the first bytes. */
  readonly protocol: "HTTP" | "TCP" | "";
  /**
   * Absent: port 80 routes to every endpoint, and each endpoint's own port routes to that endpoint.
   */
  readonly ports?: readonly DiscoveredPort[];
  /** As in CatalogService. */
  readonly isHeadless?: true;
  /** A cluster's tenant chooses its endpoints, so they never lead to another namespace's Workload. */
  readonly isKubernetes?: true;
  /** As in CatalogService. */
  readonly clusterIps?: readonly string[];
  /**
   * This row only adds endpoints to the service of the same name. A large service has many such
   * rows, so that a change stores and sends only one of them.
   */
  readonly shard?: number;
  readonly endpoints: readonly DiscoveredEndpoint[];
  /** The Mesos framework, or the namespace in Nomad or Kubernetes, that owns the name. */
  readonly owner?: string;
  /** The id of the Marathon app or pod that owns the name. Absent: all of `owner`, or those that the source lists. */
  readonly app?: string;
  /** Wall time at which its last task ended. */
  readonly emptySinceMs?: number;
}

export interface DiscoveredPort {
  readonly port: number;
  readonly name: string;
  /** As in a Workload. Empty: taken from the name, or detected from the first bytes. */
  readonly protocol: string;
}

export interface DiscoveredEndpoint {
  /** An IP address that other hosts can dial. */
  readonly address: string;
  /** `address` is a host name with a trailing dot instead, which agents resolve. */
  readonly isHostName?: true;
  readonly port: number;
  readonly weight: number;
  readonly labels: Labels;
  /** The entry of the service's `ports` that routes to this endpoint. */
  readonly servicePort?: number;
  readonly isUdp?: true;
  /** Id of the task that listens there. */
  readonly task?: string;
  /** Absent: the endpoint is not in an Istio mesh. */
  readonly istio?: IstioPeer;
  /** As in CatalogEndpoint. Only endpoints with `istio` are listed while they are unready. */
  readonly isUnready?: true;
  /** As in CatalogEndpoint. */
  readonly hostname?: string;
}

/** A pod of an Istio mesh, which must authenticate as its service account. */
export interface IstioPeer {
  /** The pod's namespace in the cluster. A source's `namespace` does not change it. */
  readonly namespace: string;
  readonly serviceAccount: string;
  /** `hbone`: CONNECT on port 15008. `mtls`: a sidecar's mutual TLS on the app's own port. */
  readonly transport: "hbone" | "mtls";
  /** The pod is the service's waypoint, and expects this cluster IP in CONNECT. */
  readonly tunnelTo?: string;
  /** Traffic to the pod's own address goes through one of these. Empty: its waypoint is down. */
  readonly waypoints?: readonly WaypointPod[];
}

export interface WaypointPod {
  readonly address: string;
  readonly namespace: string;
  readonly serviceAccount: string;
}

/** A Mesos task, a Marathon pod's instance or a Nomad allocation that has not ended. */
export interface DiscoveredTask {
  readonly source: string;
  /** Unique in its source. */
  readonly id: string;
  /** The platform's id of the machine. */
  readonly node: string;
  /** Address of the machine, which identifies the mesh's host. */
  readonly address: string;
  /** The port of the Mesos agent on that machine. */
  readonly agentPort?: number;
  /**
   * The attributes that a TaskWorkload selects by, keyed by its field names: `principal`, `job` and
   * so on.
   */
  readonly facts: Labels;
  /** Chosen by the task's author. */
  readonly labels: Labels;
  readonly isReady: boolean;
  /** It is scheduled, but has no process yet. */
  readonly isPending?: true;
  /** Why the source cannot tell all its processes or ports, with the operator's next action. */
  readonly problem?: string;
  /** Ports of the machine that the platform allocated to the task. */
  readonly ports: readonly { readonly name: string; readonly port: number }[];
  /** All ports that it holds, also those that `ports` omits. Absent: only `ports`. */
  readonly portRanges?: readonly PortRange[];
  /** The row stands for the machine, which holds the ports of its future tasks. No selector matches it. */
  readonly isNode?: true;
  /** Candidate paths of the task's cgroups. Empty: not known yet, or the task has a `container`. */
  readonly cgroups: readonly string[];
  /** The task's Docker container name. */
  readonly container?: string;
  /**
   * Further ways to find the task's processes.
   */
  readonly moreSelectors?: TaskLocations;
}

export type TaskProcesses = Pick<DiscoveredTask, "cgroups" | "container" | "moreSelectors">;

export const sourceOf = ({ source = REGISTRY_SOURCE }: DiscoveredService): string => source;

/**
 * The row's key in the store. It contains a slash only if the service has a `source`. Shards sort
 * directly after their service.
 */
export function serviceKey({
  source,
  namespace = "default",
  name,
  shard,
}: DiscoveredService): string {
  const key = source === undefined ? name : `${source}/${namespace}/${name}`;
  return shard === undefined ? key : `${key}#${shard}`;
}

export const isShard = ({ shard }: DiscoveredService): boolean => shard !== undefined;

export const taskKey = ({ source, id }: DiscoveredTask): string => `${source}/${id}`;
