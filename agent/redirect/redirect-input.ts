// Builds the redirect's input from a snapshot: which processes belong to which workload on this
// host, and which ports and endpoints are captured.

import { LISTENER_RANGE } from "#agent/api/schema/constants.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import type { PortRange } from "#agent/base/net/port-ranges.ts";
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import type { TaskHost } from "#agent/contracts/hosts/task-host.ts";
import type { Owner } from "#agent/os/host/cgroup.ts";
import type { ContainerBridge } from "#agent/os/host/container-bridges.ts";
import type { SliceState } from "#agent/os/host/slice.ts";
import { hasAuditOrDryRun, isOpen } from "#agent/policy/authorization-rules.ts";
import { addressesOf } from "#agent/policy/clusters.ts";
import type { LocalWorkload, ProcessSelector } from "#agent/policy/local-workload.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import { cgroupsOf, containersOf } from "#agent/policy/lookup/process-selectors.ts";
import { passesThrough, type Snapshot } from "#agent/policy/snapshot.ts";
import type { GuardOwnerConfig } from "./guard/owner-process.ts";
import {
  type AddressPort,
  type AgentPorts,
  checkOwner,
  ownerText,
  type RedirectInput,
  type RedirectWorkload,
  refuseAppPort,
} from "./plan/input.ts";
import { rangesOf, rankOf } from "./plan/parts.ts";
import type { RedirectPlan } from "./plan/plan.ts";
import type { RuleOptions } from "./undo-records.ts";

export const VIP4_RANGE = "240.240.0.0/16";
export const VIP6_RANGE = "2001:2::/48";

/** See isWithheld(). */
export const WITHHELD =
  "no rules are installed, because `meshctl host redirect apply --confirm-within` was undone; `meshctl host redirect apply` installs them";

export interface RedirectSettings extends Omit<AgentPorts, "listenerRange">, RuleOptions {
  readonly agentUid: number;
  readonly hasIpv6: boolean;
  /** Those of resolv.conf. Absent: none. */
  readonly searchDomains?: readonly string[];
  /** Path of the command pipe of the guard's owner process. */
  readonly guardPipe: string;
}

/**
 * The settings of the guard's owner process. It also reserves the agent's ports against other
 * users, because the agent cannot run if one is taken.
 */
export function guardOwnerConfigOf(settings: RedirectSettings): GuardOwnerConfig {
  const { guardPipe, agentUid, hostListenerPort, meshPort, dnsPort } = settings;
  const { inboundPort, containerPort } = settings;
  const [first, last] = LISTENER_RANGE;
  const outbound = Array.from({ length: last - first + 1 }, (_, at) => first + at);
  const both = [hostListenerPort, inboundPort, containerPort, dnsPort, ...outbound];
  return {
    path: guardPipe,
    uid: agentUid,
    ports: {
      tcp: [meshPort, ...both],
      udp: both,
    },
  };
}

/** Resolves the users, slices, cgroups and containers named in Workloads on this host. */
export interface HostOwners {
  /** Undefined: the host has no such user. */
  uidOf(user: string): number | undefined;
  sliceOf(slice: string): SliceState;
  /** Undefined, or absent: no rule can match that cgroup now. */
  cgroupOf?(path: string): Owner | undefined;
  /** Undefined, or absent: the container has an address of its own, or does not run. */
  cgroupOfContainer?(name: string): string | undefined;
  /**
   * True if that workload (`NAMESPACE/NAME`) connects from a container bridge, so it needs no rule
   * of its own.
   */
  isBridged?(workload: string): boolean;
  /**
   * Resolves when these users have been looked up, or after a short timeout. Absent if uidOf()
   * needs no lookup.
   */
  prefetchUsers?(users: readonly string[]): Promise<void>;
  /** The names and addresses of the containers with their own network. */
  containers?(): ContainerNames["containers"];
  /** The bridges that lead only to containers, not to other machines. */
  bridges(): readonly ContainerBridge[];
  /** The ports in these ranges on which only the host's own services listen. */
  servicePorts?(ranges: readonly PortRange[]): readonly number[];
  /** The ports of the unselected tasks that have ended. */
  endedPorts?(host: TaskHost): readonly PortRange[];
  /** True if this host has a bridge of any kind. */
  hasBridges?(): boolean;
}

/** The users named in Workloads. */
export const usersOf = ({ workloads }: Snapshot): readonly string[] =>
  workloads.flatMap(({ selector }) => (selector.is === "user" ? [selector.user] : []));

export interface ResolvedInput {
  readonly input: RedirectInput;
  /**
   * One message for each workload whose user or slice does not exist on this host. For these
   * workloads, inbound traffic is still redirected, but no process receives their identity. Other
   * workloads are unaffected.
   */
  readonly missing: readonly string[];
  /**
   * Messages for users that cannot be assigned, and for ports that cannot be redirected. A mistake
   * in one Workload never opens a port of another.
   */
  readonly conflicts: readonly string[];
}

export function redirectInputOf(
  snapshot: Snapshot,
  settings: RedirectSettings,
  backend: RedirectPlan["backend"],
  owners: HostOwners,
): ResolvedInput {
  const workloads: RedirectInput["workloads"][number][] = [];
  const missing: string[] = [];
  const conflicts: string[] = [];
  const taken = new Map<string, string>();
  const agentPorts = { ...settings, listenerRange: LISTENER_RANGE };
  for (const workload of snapshot.workloads) {
    const name = `${workload.namespace}/${workload.name}`;
    const found = ownersFor(workload, owners);
    const lacking = found.length === 0 ? lackOf(workload, owners) : undefined;
    if (lacking !== undefined) missing.push(`workload ${name}: this host has no ${lacking}`);
    const [owner, ...otherOwners] = found.filter((one) => {
      const refusal = refuseOwner(one, taken, settings.agentUid);
      if (refusal === undefined) taken.set(ownerText(one), name);
      else conflicts.push(`workload ${name}: ${refusal}`);
      return refusal === undefined;
    });
    const ports = workload.ports.filter(({ appPort }) => {
      const reason = refuseAppPort(appPort, agentPorts);
      if (reason !== undefined) conflicts.push(`workload ${name}: ${reason}; it is not guarded`);
      return reason === undefined;
    });
    const listensAt = workload.listeners?.map(({ address, port }) => [address, port] as const);
    workloads.push({
      name,
      outboundPort: workload.outboundPort,
      owner,
      ...portsOf(ports),
      ...(workload.dynamicPorts && { dynamicPorts: workload.dynamicPorts }),
      ...unrestrictedPortsOf({ ...workload, ports }),
      ...(otherOwners.length === 0 ? {} : { otherOwners }),
      ...(listensAt === undefined ? {} : { listensAt }),
    });
  }
  return {
    missing,
    conflicts,
    input: {
      ...settings,
      backend,
      workloads,
      ...tasksOf(snapshot, owners),
      containerBridges: bridgesOf(snapshot, owners),
      ...(owners.hasBridges?.() && { hasBridges: true }),
      listenerRange: LISTENER_RANGE,
      vip4: VIP4_RANGE,
      vip6: VIP6_RANGE,
      endpoints: endpointPairsOf(snapshot, workloads),
      ...(snapshot.dynamicPeers && {
        dynamicPeers: snapshot.dynamicPeers.filter(
          ({ address }) => !snapshot.host.addresses.includes(address),
        ),
      }),
      ...(passesThrough(snapshot) ? { capturesVipDatagrams: true } : {}),
      portConflicts: (snapshot.host.portConflicts ?? []).map((listenAddress) => {
        const { address, port, isUdp } = parseListenAddress(listenAddress);
        return pairOf(address, port, isUdp);
      }),
    },
  };
}

/** The host's own services keep their ports in a platform's range, and so does the Mesos agent. */
export function tasksOf(
  { taskHost }: Snapshot,
  owners: Pick<HostOwners, "servicePorts" | "endedPorts">,
): Pick<RedirectInput, "runsTasks" | "taskPorts"> {
  if (taskHost?.ports === undefined) return taskHost ? { runsTasks: true } : {};
  const { ranges, open, hasStaticPorts } = taskHost.ports;
  const closed = [...taskHost.ports.closed, ...(owners.endedPorts?.(taskHost) ?? [])];
  const own = [...taskHost.agentPorts, ...(owners.servicePorts?.(ranges) ?? [])];
  return {
    runsTasks: hasStaticPorts,
    taskPorts: { ranges, closed, open: [...open, ...rangesOf(own)] },
  };
}

/** Each owner with its workload, in the order of ownerRules(). The first match decides. */
export function ownersInOrder({ workloads }: Snapshot, owners: HostOwners, agentUid: number) {
  const taken = new Map<string, string>();
  return workloads
    .flatMap((workload) => ownersFor(workload, owners).map((owner) => ({ owner, workload })))
    .filter(({ owner, workload }) => {
      const isFree = refuseOwner(owner, taken, agentUid) === undefined;
      taken.set(ownerText(owner), workload.name);
      return isFree;
    })
    .sort(
      (a, b) =>
        rankOf(a.owner) - rankOf(b.owner) || a.workload.outboundPort - b.workload.outboundPort,
    );
}

/**
 * The endpoints of the services in the snapshot's lists. Those in its packed parts are left out.
 */
export function endpointPairsOf(
  snapshot: Snapshot,
  workloads: readonly Pick<RedirectWorkload, "openPorts">[] = snapshot.workloads.map(({ ports }) =>
    portsOf(ports),
  ),
): readonly AddressPort[] {
  // This host's own ports are redirected on any address. A port that may be open while the agent is
  // down must not be listed with those that never are.
  const openHere = new Set(
    workloads.flatMap(({ openPorts = [] }) =>
      openPorts.flatMap((port) => snapshot.host.addresses.map((address) => `${address} ${port}`)),
    ),
  );
  const endpoints = snapshot.endpoints
    .filter((endpoint) => endpoint.mesh !== undefined)
    .flatMap((endpoint) =>
      addressesOf(endpoint, snapshot.host).map((address) => ({ ...endpoint, address })),
    )
    .filter(({ address, port, isUdp }) => isUdp === true || !openHere.has(`${address} ${port}`))
    .map(({ address, port, isUdp }): AddressPort => pairOf(address, port, isUdp === true));
  // A ServiceEntry's own addresses lie outside the virtual ranges, so they are listed one by one.
  const addresses = snapshot.services.flatMap((service) =>
    (service.addresses ?? []).flatMap((address) =>
      service.ports.map(({ port, protocol }) => pairOf(address, port, protocol === "udp")),
    ),
  );
  // A virtual IP captures all TCP connections, but only declared UDP ports. For the others, see
  // RedirectInput.capturesVipDatagrams.
  const datagrams = snapshot.services.flatMap(({ vip4, vip6, ports }) =>
    ports
      .filter(({ protocol }) => protocol === "udp")
      .flatMap(({ port }) =>
        [vip4, vip6].flatMap((vip) => (vip === undefined ? [] : [pairOf(vip, port, true)])),
      ),
  );
  return uniquePairs([...endpoints, ...addresses, ...datagrams]);
}

/**
 * Excludes a bridge with the host's primary address, because it is the uplink to other machines.
 */
export const bridgesOf = ({ host }: Snapshot, owners: HostOwners): readonly string[] =>
  owners
    .bridges()
    .filter(({ addresses }) => !addresses.some((one) => one === host.addresses[0]))
    .map(({ name }) => name);

const pairOf = (address: string, port: number, isUdp: boolean): AddressPort =>
  isUdp ? [address, port, "udp"] : [address, port];

/** Returns the reason why this owner's processes cannot be the workload, if any. */
function refuseOwner(
  owner: Owner,
  claimedOwners: ReadonlyMap<string, string>,
  agentUid: number,
): string | undefined {
  const text = ownerText(owner);
  const rival = claimedOwners.get(text);
  return rival === undefined
    ? checkOwner(owner, agentUid)
    : `${text} already belongs to ${rival}: the kernel could not tell them apart, give each its own user`;
}

/** Broadcast and multicast bypass the agent, so it must have nothing to enforce on these ports. */
function unrestrictedPortsOf({
  ports,
  authorization,
  rateLimits,
}: LocalWorkload): Pick<RedirectWorkload, "broadcastPorts"> {
  if (!isOpen(authorization) || hasAuditOrDryRun(authorization) || rateLimits !== undefined)
    return {};
  const udp = ports.filter(({ protocol }) => protocol === "udp");
  const restricted = new Set(
    udp
      .filter(({ mtls, defaultEndpoint }) => mtls === "strict" || defaultEndpoint !== undefined)
      .map(({ appPort }) => appPort),
  );
  const broadcastPorts = udp.map(({ appPort }) => appPort).filter((port) => !restricted.has(port));
  return broadcastPorts.length === 0 ? {} : { broadcastPorts };
}

function portsOf(
  ports: LocalWorkload["ports"],
): Pick<
  RedirectInput["workloads"][number],
  "appPorts" | "udpPorts" | "strictUdpPorts" | "loopbackUdpPorts" | "openPorts" | "publishedPorts"
> {
  const of = (isUdp: boolean): readonly number[] => [
    ...new Set(
      ports.filter(({ protocol }) => (protocol === "udp") === isUdp).map(({ appPort }) => appPort),
    ),
  ];
  const udpPorts = of(true);
  const strictUdpPorts = ports.flatMap(({ appPort, protocol, mtls }) =>
    protocol === "udp" && mtls === "strict" ? [appPort] : [],
  );
  const loopbackUdpPorts = ports.flatMap(({ appAddress, appPort, protocol }) =>
    protocol === "udp" && isLoopback(appAddress) ? [appPort] : [],
  );
  const openPorts = ports.flatMap(({ appPort, isOpenWhileDown }) =>
    isOpenWhileDown === true ? [appPort] : [],
  );
  const publishedPorts = ports.flatMap(({ appPort, isPublished }) =>
    isPublished === true ? [appPort] : [],
  );
  return {
    appPorts: of(false),
    ...(publishedPorts.length === 0 ? {} : { publishedPorts }),
    ...(udpPorts.length === 0 ? {} : { udpPorts }),
    ...(strictUdpPorts.length === 0 ? {} : { strictUdpPorts }),
    ...(loopbackUdpPorts.length === 0 ? {} : { loopbackUdpPorts }),
    ...(openPorts.length === 0 ? {} : { openPorts }),
  };
}

/** Empty if the workload's processes cannot be identified on this host. */
function ownersFor(workload: LocalWorkload, owners: HostOwners): readonly Owner[] {
  const { selector } = workload;
  const ofContainers = containersOf(workload).flatMap(
    (one) => owners.cgroupOfContainer?.(one) ?? [],
  );
  const paths = [...cgroupsOf(workload), ...ofContainers].filter(isCgroupPath);
  return [
    ...paths.map((path) => owners.cgroupOf?.(path)),
    selector.is === "cgroups" ? undefined : ownerOf(selector, owners),
  ].filter((owner) => owner !== undefined);
}

function ownerOf(
  selector: Exclude<ProcessSelector, { is: "cgroups" }>,
  owners: HostOwners,
): Owner | undefined {
  if (selector.is === "user") {
    const uid = owners.uidOf(selector.user);
    return uid === undefined ? undefined : { is: "uid", uid };
  }
  if (
    selector.is === "container" ||
    selector.is === "network" ||
    selector.is === "agent" ||
    selector.is === "others"
  )
    return undefined;
  if (selector.is !== "slice") return selector;
  const state = owners.sliceOf(selector.slice);
  if (state.is === "absent") return undefined;
  return state.is === "here" ? { ...selector, cgroup: state.cgroup } : selector;
}

/**
 * Describes the missing user, slice or cgroup of a workload that no rule matches. Undefined if the
 * workload needs no rule.
 */
function lackOf(workload: LocalWorkload, owners: HostOwners): string | undefined {
  const { selector, namespace, name } = workload;
  if (selector.is === "user") return `user ${selector.user}`;
  if (selector.is === "slice") return `slice ${selector.slice}`;
  if (owners.isBridged?.(`${namespace}/${name}`) === true) return undefined;
  const effect = "in the host's network it has no identity";
  const container = containersOf(workload).find((one) => owners.cgroupOfContainer?.(one));
  if (container !== undefined)
    return `cgroup of version 2 and no net_cls class id for container ${container}: ${effect} (/usr/share/doc/ironmesh/docs/tasks/containers.md)`;
  if (selector.is !== "cgroups") return undefined;
  const [first = "for it yet"] = selector.cgroups;
  return `cgroup ${first}; if it runs, ${effect} (cgroups v1 need a net_cls class id: /usr/share/doc/ironmesh/docs/tasks/schedulers.md)`;
}

const keyOf = ([address, port, protocol = "tcp"]: AddressPort): string =>
  `${address} ${protocol} ${port}`;
const uniquePairs = (pairs: readonly AddressPort[]): readonly AddressPort[] => [
  ...new Map(pairs.map((pair) => [keyOf(pair), pair])).values(),
];

/**
 * A fingerprint that changes when a user, slice or bridge is added, removed or recreated.
 */
export const ownersText = (snapshot: Snapshot, owners: HostOwners): string =>
  JSON.stringify([
    bridgesOf(snapshot, owners),
    owners.hasBridges?.(),
    tasksOf(snapshot, owners).taskPorts,
    ...snapshot.workloads.map((one) => [ownersFor(one, owners), lackOf(one, owners)]),
  ]);
