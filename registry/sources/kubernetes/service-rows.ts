// Converts one Kubernetes Service to the rows of a discovered service. Pure. A Service has the ports
// that clients use; its slices have the addresses and target ports, joined by port name. See
// https://kubernetes.io/docs/concepts/services-networking/endpoint-slices/
import { crc32 } from "node:zlib";
import type { DiscoveredEndpoint, DiscoveredService } from "#agent/api/operator/discovered.ts";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { DISCOVERED_PORTS_MAX } from "#registry/catalog/discovered.ts";
import { describePort } from "#registry/sources/task-services.ts";
import { addressOf, type ClusterIndex } from "./cluster-index.ts";
import { keyOf, type Pod, type Service, type Slice } from "./objects.ts";
import { awaitsCni, isEnrolled, localityLabels, selectableLabels, transportOf } from "./pods.ts";
import { Shards } from "./shards.ts";
import { type ReadyWaypoint, waypointOf } from "./waypoints.ts";

/** Standard values of `appProtocol`. Other values are read as the mesh's protocol names. */
const APP_PROTOCOLS = new Map([
  ["kubernetes.io/h2c", "HTTP2"],
  ["kubernetes.io/ws", "HTTP"],
  ["kubernetes.io/wss", "TLS"],
]);
/** The pods of a waypoint that carry the traffic to one pod's address. */
const WAYPOINTS_PER_POD = 3;
/** Slices can list a pod with thousands of labels any number of times. */
const selectable = new WeakMap<Labels, Labels>();

type Listed = Slice["endpoints"][number];

/** One address of the service, with an endpoint for each port. */
interface Member {
  readonly hash: number;
  readonly conditions: Listed["conditions"];
  readonly endpoints: readonly DiscoveredEndpoint[];
  readonly problem?: string | undefined;
}

/** The members of one slice, or the pods of the waypoint. */
interface Group {
  readonly members: readonly Member[];
  /** By portKey(). */
  readonly readyPorts: readonly number[];
  readonly problems: readonly string[];
  readonly hasIstio: boolean;
}

interface ServiceRowsDeps {
  readonly index: ClusterIndex;
  readyWaypoints(gateway: string): readonly ReadyWaypoint[];
}

/** Valid while only pods and slices change, other than those of its waypoints. */
export class ServiceRows {
  readonly service: Service;
  /** The service, then its shards. Unchanged rows stay the same objects. */
  rows: readonly DiscoveredService[] = [];
  notes: readonly string[] = [];
  /** The Gateways that its rows depend on. */
  readonly waypoints = new Set<string>();
  readonly #namespace: string;
  readonly #deps: ServiceRowsDeps;
  readonly #ports: Service["spec"]["ports"];
  readonly #waypoint: string | undefined;
  readonly #waypointPods: Group;
  /** The index replaces a slice and its endpoint when their pod changes. */
  readonly #groups = new WeakMap<Slice, Group>();
  readonly #members = new WeakMap<Listed, Member>();
  #readyPorts: readonly number[] = [];
  #shards: Shards<Member, DiscoveredService> | undefined;

  /** `namespace` is the service's in the mesh. */
  constructor(
    config: { readonly service: Service; readonly namespace: string },
    deps: ServiceRowsDeps,
  ) {
    const { service } = config;
    this.service = service;
    this.#namespace = config.namespace;
    this.#deps = deps;
    this.#ports = supportedPorts(service).slice(0, DISCOVERED_PORTS_MAX);
    this.#waypoint =
      service.spec.clusterIP === "None" ? undefined : waypointOf(service, "service", deps.index);
    this.#waypointPods = groupOf(this.#waypointMembers());
  }

  update(): void {
    const slices = this.#deps.index.slicesOf(keyOf(this.service));
    const groups = [this.#waypointPods, ...slices.map((slice) => this.#groupOf(slice))];
    const readyPorts = [...new Set(groups.flatMap((group) => group.readyPorts))].sort();
    if (!isSameJson(readyPorts, this.#readyPorts)) this.#shards = undefined;
    this.#readyPorts = readyPorts;
    this.#shards ??= new Shards((members, shard) => ({
      ...this.#identity,
      shard,
      endpoints: usableEndpoints(members, readyPorts),
    }));
    const shards = this.#shards.update(
      ([] as Member[]).concat(...groups.map(({ members }) => members)),
    );
    const isSplit = shards.length > 1;
    const service = this.#serviceRow(groups, isSplit ? [] : (shards[0]?.endpoints ?? []));
    const [before = service] = this.rows;
    this.rows = [
      isSameJson(before, service) ? before : service,
      ...shards.filter(({ endpoints }) => isSplit && endpoints.length > 0),
    ];
    const problems = new Set(groups.flatMap((group) => group.problems));
    if (this.#waypoint !== undefined && this.#readyWaypoints(this.#waypoint).length === 0)
      problems.add(this.#whyDown(this.#waypoint));
    this.notes = [...problems].map((problem) => `service ${keyOf(this.service)}: ${problem}`);
  }

  #groupOf(slice: Slice): Group {
    return cached(this.#groups, slice, () =>
      groupOf(
        slice.endpoints.map((listed) =>
          cached(this.#members, listed, () => this.#memberOf(listed, slice)),
        ),
      ),
    );
  }

  /** The fields that all its rows have. */
  get #identity() {
    return {
      name: this.service.metadata.name,
      namespace: this.#namespace,
      owner: this.service.metadata.namespace,
      protocol: "",
      isKubernetes: true,
    } as const;
  }

  #serviceRow(
    groups: readonly Group[],
    endpoints: readonly DiscoveredEndpoint[],
  ): DiscoveredService {
    const { metadata, spec } = this.service;
    const hasIstio = this.#waypoint !== undefined || groups.some((group) => group.hasIstio);
    const isInIstio =
      hasIstio || isEnrolled(this.#deps.index.namespaceLabels(metadata.namespace) ?? {});
    return {
      ...this.#identity,
      ...(spec.clusterIP === "None" && { isHeadless: true }),
      ...(isInIstio && {
        clusterIps: spec.clusterIPs.flatMap((address) => advertisableAddress(address) ?? []),
      }),
      ports: supportedPorts(this.service).map(({ port, name, protocol, appProtocol }) =>
        describePort(port, {
          name,
          protocol: APP_PROTOCOLS.get(appProtocol) ?? appProtocol,
          isUdp: protocol === "UDP",
        }),
      ),
      endpoints,
    };
  }

  #readyWaypoints(gateway: string): readonly ReadyWaypoint[] {
    this.waypoints.add(gateway);
    return this.#deps.readyWaypoints(gateway);
  }

  #whyDown(gateway: string): string {
    return this.#deps.index.objects.gateways.has(gateway)
      ? `traffic through waypoint ${gateway} fails, because it has no ready pod`
      : `traffic through waypoint ${gateway} fails: create that Gateway, and add its namespace to the discovered ones`;
  }

  #waypointMembers(): Member[] {
    if (this.#waypoint === undefined) return [];
    const tunnelTo = this.service.spec.clusterIP ?? "";
    const ports = this.#ports.filter(({ protocol }) => protocol === "TCP");
    return this.#readyWaypoints(this.#waypoint).map(({ pod, peer: { address, ...account } }) => ({
      hash: crc32(address),
      conditions: {},
      endpoints: ports.map(({ port }) => ({
        address,
        port: MESH_PORT,
        servicePort: port,
        weight: 1,
        labels: localityLabels(pod, this.#deps.index),
        istio: { ...account, transport: "hbone", tunnelTo },
      })),
    }));
  }

  #memberOf(listed: Listed, slice: Slice): Member {
    const { index } = this.#deps;
    const {
      metadata: { namespace },
      spec,
    } = this.service;
    const member = { hash: crc32(addressOf(listed)), conditions: listed.conditions };
    const leftOut = (what: string) => ({
      ...member,
      endpoints: [],
      problem: `endpoints ${what} are left out`,
    });
    const pod = index.podOf(listed, namespace);
    const namespaceLabels = index.namespaceLabels(namespace);
    if (namespaceLabels === undefined) return leftOut("of an unknown Namespace");
    const expectsPod = isEnrolled(namespaceLabels) && Object.keys(spec.selector).length > 0;
    if (pod === "unknown" || (pod === undefined && expectsPod)) return leftOut("of unknown pods");
    const plain = this.#plainEndpoints(listed, slice, pod);
    const { endpoints, problem } =
      pod === undefined
        ? { endpoints: plain, problem: undefined }
        : this.#secure(plain, pod, member.hash);
    if (pod?.metadata.namespace !== namespace && endpoints.some(({ istio }) => istio))
      return leftOut("that are Istio's pods of another namespace");
    if (this.#waypoint === undefined) return { ...member, endpoints, problem };
    // A waypoint carries no UDP.
    return {
      ...member,
      problem,
      endpoints: endpoints.flatMap((endpoint) =>
        endpoint.isUdp ? endpoint : byAddressOnly(endpoint),
      ),
    };
  }

  #plainEndpoints(listed: Listed, slice: Slice, pod: Pod | undefined): DiscoveredEndpoint[] {
    const { selector, clusterIP } = this.service.spec;
    const { zone, hostname } = listed;
    const given = pod?.metadata.labels ?? selector;
    const labels = {
      ...cached(selectable, given, () => selectableLabels(given)),
      ...(zone !== undefined && { "topology.kubernetes.io/zone": zone }),
      ...(pod && localityLabels(pod, this.#deps.index)),
    };
    return this.#ports.flatMap(({ port: servicePort, name, protocol }) => {
      const port = slice.ports.find((target) => target.name === name)?.port;
      if (!port) return [];
      return {
        address: addressOf(listed),
        port,
        servicePort,
        weight: 1,
        labels,
        ...(protocol === "UDP" && { isUdp: true as const }),
        ...(clusterIP === "None" && hostname !== undefined && { hostname }),
      };
    });
  }

  /** Adds the identity and the transport of a pod of Istio. */
  #secure(
    plain: readonly DiscoveredEndpoint[],
    pod: Pod,
    hash: number,
  ): Pick<Member, "endpoints" | "problem"> {
    const { index } = this.#deps;
    const gateway = waypointOf(pod, "workload", index);
    const ready =
      gateway === undefined ? [] : this.#readyWaypoints(gateway).map(({ peer }) => peer);
    const first = hash % Math.max(1, ready.length);
    const waypoints = [...ready.slice(first), ...ready.slice(0, first)].slice(0, WAYPOINTS_PER_POD);
    const peer = {
      namespace: pod.metadata.namespace,
      serviceAccount: pod.spec.serviceAccountName,
      ...(gateway !== undefined && { waypoints }),
    };
    const endpoints = plain.map((endpoint) => {
      const transport = endpoint.isUdp ? undefined : transportOf(pod, endpoint.port, index);
      return transport === undefined ? endpoint : { ...endpoint, istio: { ...peer, transport } };
    });
    if (gateway !== undefined && ready.length === 0)
      return { endpoints, problem: this.#whyDown(gateway) };
    const problem =
      "Istio's CNI has not added all its pods to ambient mode: check istio-cni-node if this persists";
    return awaitsCni(pod, index) ? { endpoints, problem } : { endpoints };
  }
}

export const supportedPorts = ({ spec }: Service) =>
  spec.ports.filter(({ protocol }) => protocol === "TCP" || protocol === "UDP");

const portKey = ({ servicePort = 0, isUdp }: DiscoveredEndpoint): number =>
  isUdp ? -servicePort : servicePort;

/** A pod of Istio stays listed outside load balancing, so that its address never gets plaintext. */
const byAddressOnly = (endpoint: DiscoveredEndpoint): DiscoveredEndpoint[] =>
  endpoint.istio === undefined ? [] : [{ ...endpoint, isUnready: true }];

/**
 * A port without a ready endpoint uses the terminating ones that still serve, as in kube-proxy. An
 * absent `ready` means true.
 */
function usableEndpoints(
  members: readonly Member[],
  readyPorts: readonly number[],
): DiscoveredEndpoint[] {
  const usable: DiscoveredEndpoint[] = [];
  for (const { conditions, endpoints } of members)
    for (const endpoint of endpoints)
      if (
        conditions.ready !== false ||
        (conditions.serving && !readyPorts.includes(portKey(endpoint)))
      )
        usable.push(endpoint);
      // Two slices may list a pod during a move, and the last one counts.
      else usable.unshift(...byAddressOnly(endpoint));
  return usable;
}

function groupOf(members: readonly Member[]): Group {
  const readyPorts = new Set<number>();
  const problems = new Set<string>();
  for (const { problem, endpoints, conditions } of members) {
    if (problem !== undefined) problems.add(problem);
    if (conditions.ready !== false)
      for (const endpoint of endpoints) readyPorts.add(portKey(endpoint));
  }
  return {
    members: members.filter(({ endpoints }) => endpoints.length > 0),
    readyPorts: [...readyPorts],
    problems: [...problems],
    hasIstio: members.some(({ endpoints }) => endpoints.some(({ istio }) => istio)),
  };
}

function cached<K extends object, V>(cache: WeakMap<K, V>, key: K, make: () => V): V {
  return cache.getOrInsertComputed(key, () => make());
}
