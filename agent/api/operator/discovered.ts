// What sources (Consul, Mesos, Nomad, Kubernetes, files) report, as the server stores it. Each source owns its part. The store keeps
// every part, so traffic does not change while a source is away. See docs/tasks/platforms.md.
import type { TaskLocations } from "../../base/task-mark.ts";

type Labels = { readonly [name: string]: string };

/** The name of the Consul that is also the registry. Its services have no `source`, as older servers stored them. */
export const REGISTRY_SOURCE = "consul";

/** A service that a source knows. It gets traffic only under a name that no resource declares. */
export interface DiscoveredService {
  /** A DNS label, unique in its namespace among all sources. */
  readonly name: string;
  /** Absent: REGISTRY_SOURCE. */
  readonly source?: string;
  /** Absent: `default`. */
  readonly namespace?: string;
  /** Of a service without `ports`. Empty: the first bytes decide. */
  readonly protocol: "HTTP" | "TCP" | "";
  /** Absent: port 80 leads to every endpoint, and each endpoint's own port leads to that endpoint. */
  readonly ports?: readonly DiscoveredPort[];
  /** Only those that are ready. */
  readonly endpoints: readonly DiscoveredEndpoint[];
  /** The Mesos framework or Nomad namespace that holds the name. */
  readonly owner?: string;
  /** Wall time at which its last task ended. */
  readonly emptySinceMs?: number;
}

export interface DiscoveredPort {
  readonly port: number;
  readonly name: string;
  /** As in a Workload. Empty: the name or the first bytes decide. */
  readonly protocol: string;
}

export interface DiscoveredEndpoint {
  /** An IP address that other hosts can dial. */
  readonly address: string;
  readonly port: number;
  readonly weight: number;
  readonly labels: Labels;
  /** Which of the service's `ports` leads here. */
  readonly servicePort?: number;
  readonly isUdp?: true;
  /** Id of the task that listens there. */
  readonly task?: string;
}

/** A Mesos task or a Nomad allocation that has not ended. */
export interface DiscoveredTask {
  readonly source: string;
  /** Unique in its source. */
  readonly id: string;
  /** The platform's id of the machine. */
  readonly node: string;
  /** Address of the machine, which identifies the mesh's host. */
  readonly address: string;
  /** What a TaskWorkload selects by, under the names of its fields: `principal`, `job` and so on. */
  readonly facts: Labels;
  /** Chosen by the task's author. */
  readonly labels: Labels;
  readonly isReady: boolean;
  /** Ports of the machine that the platform allocated to the task. */
  readonly ports: readonly { readonly name: string; readonly port: number }[];
  /** Paths at which its cgroups can be. Empty: not known yet, or it has a `container`. */
  readonly cgroups: readonly string[];
  /** Docker's name of it. */
  readonly container?: string;
  /** Older agents and servers know only `cgroups` and `container`. */
  readonly moreSelectors?: TaskLocations;
}

export type TaskProcesses = Pick<DiscoveredTask, "cgroups" | "container" | "moreSelectors">;

export const sourceOf = ({ source = REGISTRY_SOURCE }: DiscoveredService): string => source;

/** Its key in the store. Only the keys of services that have a `source` contain a slash. */
export const serviceKey = ({ source, namespace = "default", name }: DiscoveredService): string =>
  source === undefined ? name : `${source}/${namespace}/${name}`;

export const taskKey = ({ source, id }: DiscoveredTask): string => `${source}/${id}`;
