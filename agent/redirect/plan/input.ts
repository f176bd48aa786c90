// The redirect's input and its validation. Everything that ends up in a firewall command is
// validated here, once.
import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import type { Problem } from "#agent/base/result.ts";
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import type { TaskPorts } from "#agent/contracts/hosts/task-host.ts";
import type { Owner } from "#agent/os/host/cgroup.ts";
import type { PortRange } from "./rules.ts";

export interface RedirectWorkload {
  /** For comments and messages. */
  readonly name: string;
  /** Its own outbound listener. */
  readonly outboundPort: number;
  /**
   * Undefined if the owner does not exist on this host yet. No process then gets this identity, but
   * inbound traffic is still redirected.
   */
  readonly owner: Owner | undefined;
  /** Further owners, for a workload in several cgroups. */
  readonly otherOwners?: readonly Owner[] | undefined;
  /** The TCP ports on which its apps listen. */
  readonly appPorts: readonly number[];
  /** The subset of `appPorts` that is redirected and guarded only while this agent runs. */
  readonly openPorts?: readonly number[] | undefined;
  /** The ranges in which its TCP listeners are redirected and guarded too. */
  readonly dynamicPorts?: readonly PortRange[] | undefined;
  /** The UDP ports on which its apps listen. */
  readonly udpPorts?: readonly number[] | undefined;
  /** The subset of `udpPorts` that no policy restricts, so broadcast and multicast may reach them. */
  readonly broadcastPorts?: readonly number[] | undefined;
  /** The UDP ports that accept only mTLS. */
  readonly strictUdpPorts?: readonly number[] | undefined;
  /** The subset of `udpPorts` whose app listens on loopback only. */
  readonly loopbackUdpPorts?: readonly number[] | undefined;
  /**
   * The subset of both kinds of ports that may be forwarded to a container, bypassing the firewall's input
   * rules.
   */
  readonly publishedPorts?: readonly number[] | undefined;
  /** Addresses at which only this workload's processes reach services. */
  readonly listensAt?: readonly AddressPort[] | undefined;
}

export const ownersOf = ({ owner, otherOwners = [] }: RedirectWorkload): readonly Owner[] =>
  owner === undefined ? [] : [owner, ...otherOwners];

/** The protocol defaults to TCP. */
export type AddressPort = readonly [address: string, port: number, protocol?: "tcp" | "udp"];

/**
 * Only `all` mode has exclusions. Virtual IPs, mesh endpoints and workloads' own ports are
 * redirected regardless.
 */
export interface Exclusions {
  readonly uids: readonly number[];
  readonly cidrs: readonly string[];
  /** Destination ports. */
  readonly ports: readonly number[];
}

export interface RedirectInput {
  /**
   * This host's firewall accepts all redirected connections, so it must be consulted before the
   * redirect. See agent/redirect/guard/rules/tproxy.ts.
   */
  readonly consultsFirewall?: boolean | undefined;
  /** Replies may inherit other programs' marks. See agent/redirect/guard/rules/foreign-marks.ts. */
  readonly keepsForeignMarks?: boolean | undefined;
  readonly backend: "iptables" | "nft";
  /** `default`: the variant that the `iptables` command uses on this host. */
  readonly variant?: "default" | "nft" | "legacy";
  readonly agentUid: number;
  readonly mode: "declared" | "all";
  readonly workloads: readonly RedirectWorkload[];
  /** Interfaces that carry traffic only from this host's containers. */
  readonly containerBridges: readonly string[];
  /** This host has a bridge of any kind. Absent: only `containerBridges`. */
  readonly hasBridges?: boolean;
  /** Outbound listener for processes outside any workload. */
  readonly hostListenerPort: number;
  readonly inboundPort: number;
  readonly containerPort: number;
  readonly meshPort: number;
  readonly dnsPort: number;
  /** First and last port that may ever be a workload's outbound listener. */
  readonly listenerRange: readonly [first: number, last: number];
  /** Resolvers whose port 53 is captured, perhaps some on this host; empty: no DNS capture. */
  readonly resolvers: readonly string[];
  readonly vip4: string;
  readonly vip6: string;
  readonly endpoints: readonly AddressPort[];
  /** The ranges in which workloads of other hosts may listen. Absent: none. */
  readonly dynamicPeers?:
    | readonly { readonly address: string; readonly ranges: readonly PortRange[] }[]
    | undefined;
  /** Datagrams to every port of the virtual IP ranges are redirected, not only to `endpoints`. */
  readonly capturesVipDatagrams?: boolean | undefined;
  /** Addresses of this host at which another program listens on a workload's declared port. */
  readonly portConflicts?: readonly AddressPort[] | undefined;
  readonly hasIpv6: boolean;
  readonly exclusions: Exclusions;
  /** Ports of this host that are closed unless a workload declares them. */
  readonly defaultDenyPorts?: readonly PortRange[] | undefined;
  /** The ports of the SSH server. They are never redirected, regardless of other settings. */
  readonly sshPorts: readonly number[];
  /** A new Mesos or Nomad task of this host may have any port. */
  readonly runsTasks?: boolean | undefined;
  readonly taskPorts?: Omit<TaskPorts, "hasStaticPorts"> | undefined;
}

/** Maximum elements of a kernel set; also its `maxelem`. */
export const ENDPOINTS_MAX = 65_536;
export const RESOLVERS_MAX = 8;

export function checkInput(input: RedirectInput): Problem[] {
  return [
    ...checkAgent(input),
    ...checkWorkloads(input),
    ...input.resolvers.flatMap((resolver, i) => checkResolver(resolver, `resolvers[${i}]`)),
    ...checkAddresses(input),
    ...checkBridges(input),
    ...checkExclusions(input),
    ...checkBounds(input),
  ];
}

const problem = (path: string, reason: string): Problem => ({ path, reason, severity: "error" });
const isPort = (port: number): boolean => Number.isInteger(port) && port > 0 && port < 65_536;
const isId = (id: number): boolean => Number.isInteger(id) && id >= 0 && id < 0xffff_ffff;

export function isCidr(text: string): boolean {
  const [address = "", bits, ...more] = text.split("/");
  const family = ipFamily(address);
  if (family === 0 || more.length > 0 || address.includes("%")) return false;
  return (
    bits === undefined || (/^\d{1,3}$/.test(bits) && Number(bits) <= (family === 4 ? 32 : 128))
  );
}

function checkAgent(input: RedirectInput): Problem[] {
  const problems: Problem[] = [];
  if (!isId(input.agentUid) || input.agentUid === 0) {
    problems.push(
      problem(
        "agentUid",
        `the agent's uid is ${input.agentUid}: its traffic is exempt by uid, so run it as a dedicated user, not as root`,
      ),
    );
  }
  for (const [from, to] of input.defaultDenyPorts ?? []) {
    if (!isPort(from) || !isPort(to) || from > to)
      problems.push(problem("defaultDenyPorts", `${from}-${to} is not a range of ports`));
  }
  return problems;
}

function checkWorkloads(input: RedirectInput): Problem[] {
  const problems: Problem[] = [];
  const owners = new Map<string, string>();
  const listeners = new Map<number, string>();
  const [first, last] = input.listenerRange;
  input.workloads.forEach((workload, i) => {
    const at = `workloads[${i}]`;
    if (!/^[A-Za-z0-9._/-]{1,128}$/.test(workload.name)) {
      problems.push(
        problem(
          `${at}.name`,
          "a workload's name may contain only letters, digits, dots, dashes and slashes",
        ),
      );
    }
    for (const owner of ownersOf(workload))
      problems.push(...ownerProblems({ ...workload, owner }, at, owners, input.agentUid));
    const rival = listeners.get(workload.outboundPort);
    if (rival !== undefined || !(workload.outboundPort >= first && workload.outboundPort <= last)) {
      problems.push(
        problem(
          `${at}.outboundPort`,
          `${workload.outboundPort} must be a port of its own within ${first}-${last}`,
        ),
      );
    }
    listeners.set(workload.outboundPort, workload.name);
    problems.push(...checkListenAddresses(workload, at));
    for (const port of [...workload.appPorts, ...(workload.udpPorts ?? [])]) {
      const refusal = refuseAppPort(port, input);
      if (refusal !== undefined)
        problems.push(problem(`${at}.appPorts`, `${workload.name}: ${refusal}`));
    }
  });
  return problems;
}

const checkListenAddresses = ({ listensAt = [] }: RedirectWorkload, at: string): Problem[] =>
  listensAt
    .filter(([address, port]) => ipFamily(address) === 0 || address.includes("%") || !isPort(port))
    .map(([address, port]) =>
      problem(`${at}.listensAt`, `${address} ${port} is not an address with a port`),
    );

function ownerProblems(
  { name, owner }: RedirectWorkload,
  at: string,
  owners: Map<string, string>,
  agentUid: number,
): readonly Problem[] {
  if (owner === undefined) return [];
  const refusal = checkOwner(owner, agentUid);
  const key = ownerText(owner);
  const twin = owners.get(key);
  owners.set(key, name);
  return [
    ...(refusal === undefined ? [] : [problem(`${at}.owner`, `${name}: ${refusal}`)]),
    ...(twin === undefined
      ? []
      : [
          problem(
            `${at}.owner`,
            `${name} and ${twin} are both ${key}: the kernel could not tell them apart, give each its own user`,
          ),
        ]),
  ];
}

export function ownerText(owner: Owner): string {
  switch (owner.is) {
    case "uid":
      return `uid ${owner.uid}`;
    case "gid":
      return `gid ${owner.gid}`;
    case "slice":
      return `slice ${owner.slice}`;
    case "cgroup":
      return `cgroup ${owner.path}`;
    case "class":
      return `net_cls class ${owner.classId}`;
  }
}

/** Returns the reason why this owner is invalid, or undefined. */
export function checkOwner(owner: Owner, agentUid: number): string | undefined {
  if (owner.is === "slice") {
    return /^[A-Za-z0-9_.-]{1,120}\.slice$/.test(owner.slice) && !owner.slice.startsWith("-")
      ? undefined
      : `"${owner.slice}" is not a slice: name a systemd slice such as reviews.slice`;
  }
  if (owner.is === "cgroup")
    return isCgroupPath(owner.path) ? undefined : `"${owner.path}" is not a cgroup path`;
  const id = owner.is === "uid" ? owner.uid : owner.is === "gid" ? owner.gid : owner.classId;
  if (!isId(id)) return `${id} is not a valid ${owner.is}`;
  if (owner.is === "uid" && id === agentUid)
    return `uid ${id} is the agent's own, whose traffic is never redirected`;
  return undefined;
}

export type AgentPorts = Pick<
  RedirectInput,
  | "hostListenerPort"
  | "inboundPort"
  | "containerPort"
  | "meshPort"
  | "dnsPort"
  | "listenerRange"
  | "sshPorts"
>;

/** Returns the reason why an app's port cannot be redirected, or undefined. */
export function refuseAppPort(port: number, input: AgentPorts): string | undefined {
  const { hostListenerPort, inboundPort, containerPort, meshPort, dnsPort } = input;
  const own = [hostListenerPort, inboundPort, containerPort, meshPort, dnsPort];
  const [first, last] = input.listenerRange;
  if (!isPort(port)) return `${port} is not a port: 1 to 65535`;
  if (own.includes(port) || (port >= first && port <= last))
    return `port ${port} is one of the agent's own ports`;
  if (input.sshPorts.includes(port))
    return `port ${port} carries your SSH session: a mesh service there could lock you out`;
  return undefined;
}

/**
 * Returns the reason why these resolvers cannot be captured, or undefined. Call it before opening
 * sockets for them.
 */
export const refuseResolvers = (resolvers: readonly string[]): string | undefined =>
  resolvers.flatMap((resolver) => checkResolver(resolver, "resolvers"))[0]?.reason;

function checkResolver(resolver: string, path: string): Problem[] {
  if (ipFamily(resolver) !== 0 && !resolver.includes("%")) return [];
  return [
    problem(
      path,
      `"${resolver}" is not an address that the redirect can match; link-local resolvers with a zone are not supported`,
    ),
  ];
}

function checkAddresses(input: RedirectInput): Problem[] {
  const problems: Problem[] = [];
  const bounds = (input.dynamicPeers ?? []).flatMap(({ address, ranges }) =>
    ranges.flat().map((port) => [address, port] as const),
  );
  for (const [address, port] of [...input.endpoints, ...bounds, ...(input.portConflicts ?? [])]) {
    if (ipFamily(address) === 0 || address.includes("%") || !isPort(port)) {
      problems.push(problem("endpoints", `"${address}" port ${port} is not a valid endpoint`));
    }
  }
  return problems;
}

const checkBridges = ({ containerBridges }: RedirectInput): Problem[] =>
  containerBridges
    .filter((name) => !/^[A-Za-z0-9_.:@-]{1,15}$/.test(name))
    .map((name) => problem("containerBridges", `"${name}" is not a valid interface name`));

function checkExclusions({ mode, exclusions }: RedirectInput): Problem[] {
  const { uids, cidrs, ports } = exclusions;
  const cannot =
    "exclusions apply only in mode `all`: mode `declared` does not redirect undeclared traffic";
  if (mode === "declared" && uids.length + cidrs.length + ports.length > 0) {
    return [problem("exclusions", cannot)];
  }
  return [
    ...cidrs
      .filter((cidr) => !isCidr(cidr))
      .map((cidr) => problem("exclusions.cidrs", `"${cidr}" is not an address range`)),
    ...ports
      .filter((port) => !isPort(port))
      .map((port) => problem("exclusions.ports", `${port} is not a port: 1 to 65535`)),
    ...uids
      .filter((uid) => !isId(uid))
      .map((uid) => problem("exclusions.uids", `${uid} is not a valid uid`)),
  ];
}

function checkBounds(input: RedirectInput): Problem[] {
  const problems: Problem[] = [];
  if (input.workloads.length > WORKLOADS_PER_HOST_MAX)
    problems.push(
      problem("workloads", `more than ${WORKLOADS_PER_HOST_MAX} workloads on one host`),
    );
  if (input.endpoints.length > ENDPOINTS_MAX)
    problems.push(problem("endpoints", `more than ${ENDPOINTS_MAX} endpoints`));
  if (input.resolvers.length > RESOLVERS_MAX)
    problems.push(problem("resolvers", `more than ${RESOLVERS_MAX} resolvers`));
  return problems;
}
