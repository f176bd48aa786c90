// Detects port conflicts. Two programs on a host may use the same port number, each on its own
// address, but only one is the workload that declared the port. This file finds the addresses of
// the others. An uncertain address counts as the workload's, so its policies still apply.
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import type { Listening } from "#agent/os/host/listening.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { HostOwners } from "./redirect-input.ts";

export interface HostSockets {
  readonly sockets: readonly Listening[];
  /** Includes loopback addresses. */
  readonly addresses: readonly string[];
  readonly owners: Pick<HostOwners, "uidOf">;
  /** The conflicts from the previous check, so that a restarting program keeps its address. */
  readonly before: ReadonlySet<string>;
}

type AppPort = Pick<InboundPort, "appAddress" | "appPort" | "protocol">;

/** A workload's port, with the selector of its processes. */
interface Declared {
  readonly port: AppPort;
  readonly selector: LocalWorkload["selector"];
  /** Undefined if the processes are not selected by user, or this host has no such user. */
  readonly uid: number | undefined;
}

/** Returns the snapshot with the port conflicts and app addresses found in this host's sockets. */
export function withPortConflicts(snapshot: Snapshot, host: HostSockets): Snapshot {
  const portConflicts = new Set<string>();
  const movedTo = new Map<AppPort, string>();
  for (const declared of declaredPorts(snapshot, host.owners)) {
    const conflicts = conflictsOf(declared, host);
    for (const one of declared) {
      const address = addressOf(one, conflicts, snapshot.host.addresses, host.sockets);
      if (address !== one.port.appAddress) movedTo.set(one.port, address);
      // The agent would dial the workload at this address, so it cannot be a conflict.
      conflicts.delete(listenAddressOf(one.port, address));
    }
    for (const listenAddress of conflicts) portConflicts.add(listenAddress);
  }
  if (portConflicts.size + movedTo.size === 0) return snapshot;
  const workloads = snapshot.workloads.map((workload) => ({
    ...workload,
    ports: workload.ports.map((port) => ({
      ...port,
      appAddress: movedTo.get(port) ?? port.appAddress,
    })),
  }));
  return {
    ...snapshot,
    workloads,
    host: { ...snapshot.host, portConflicts: [...portConflicts].sort() },
  };
}

/**
 * The addresses of `host` that would be the workload's if it declared this port. Those with a
 * listening socket come first.
 */
export function addressesOfApp(
  selector: Declared["selector"],
  port: AppPort,
  host: HostSockets,
): readonly string[] {
  const portConflicts = conflictsOf([{ port, selector, uid: uidIn(selector, host.owners) }], host);
  const here = host.sockets.filter((socket) => isAtPort(socket, port));
  const isBound = (address: string): boolean =>
    here.some((socket) => socket.address === address || coversByWildcard(socket, address));
  return [...new Set([port.appAddress, ...host.addresses])]
    .filter((address) => !portConflicts.has(listenAddressOf(port, address)))
    .sort((a, b) => Number(isBound(b)) - Number(isBound(a)));
}

const uidIn = (selector: Declared["selector"], owners: HostSockets["owners"]): Declared["uid"] =>
  selector.is === "uid"
    ? selector.uid
    : selector.is === "user"
      ? owners.uidOf(selector.user)
      : undefined;

const listenAddressOf = ({ appPort, protocol }: AppPort, address: string): string =>
  formatListenAddress(address, appPort, protocol === "udp");

/** Groups declarations by port number, because several workloads may share one. */
function declaredPorts(
  { workloads }: Snapshot,
  owners: HostSockets["owners"],
): Iterable<Declared[]> {
  const declared = workloads.flatMap(({ selector, ports }) => {
    const uid = uidIn(selector, owners);
    return ports.map((port) => ({ port, selector, uid }));
  });
  return Map.groupBy(declared, ({ port }) => listenAddressOf(port, "")).values();
}

function conflictsOf(
  declared: readonly Declared[],
  { sockets, addresses, before }: HostSockets,
): Set<string> {
  const [{ port } = declared[0] as Declared] = declared;
  const here = sockets.filter((socket) => isAtPort(socket, port));
  const own = declared.flatMap((one) => socketsOf(one, here, before));
  const isConflict = (address: string): boolean => {
    if (own.some((socket) => coversByWildcard(socket, address))) return false;
    const wasConflict = before.has(listenAddressOf(port, address));
    const there = here.filter((socket) => socket.address === address);
    if (there.length === 0) return wasConflict;
    // While the workload is down, other programs are harder to identify, so earlier conflicts are
    // kept.
    return there.every(
      (socket) =>
        (wasConflict && own.length === 0) || declared.every((one) => isForeign(socket, one, own)),
    );
  };
  const candidates = [...new Set([...addresses, ...loopbackOf(here)])];
  return new Set(candidates.filter(isConflict).map((address) => listenAddressOf(port, address)));
}

/**
 * Limits the loopback addresses considered, because any user may listen anywhere in 127.0.0.0/8.
 * Root's come first.
 */
const LOOPBACK_MAX = 16;
const loopbackOf = (here: readonly Listening[]): readonly string[] => {
  const local = here.filter(({ address }) => isLoopback(address));
  const byRoot = local.filter(({ uid }) => uid === 0);
  return [...new Set([...byRoot, ...local].map(({ address }) => address))].slice(0, LOOPBACK_MAX);
};

const isAtPort = ({ isUdp, port }: Listening, { appPort, protocol }: AppPort): boolean =>
  port === appPort && isUdp === (protocol === "udp");

/** The socket is bound to a wildcard that covers this address. */
const coversByWildcard = ({ address: bound }: Listening, address: string): boolean =>
  bound === "*" || bound === (address.includes(":") ? "::" : "0.0.0.0");

/**
 * The workload's sockets: those of its user or slice. If there are none, as for a server started by
 * root, those at the declared address.
 */
function socketsOf(
  { port, selector, uid }: Declared,
  here: readonly Listening[],
  before: ReadonlySet<string>,
): readonly Listening[] {
  const own = here.filter((socket) =>
    selector.is === "slice" ? isWithin(socket, selector.slice) : socket.uid === uid,
  );
  if (own.length > 0) return own;
  const { appAddress } = port;
  const declared = before.has(listenAddressOf(port, appAddress))
    ? []
    : here.filter(({ address }) => address === appAddress);
  return declared.length > 0
    ? declared
    : here.filter((socket) => coversByWildcard(socket, appAddress));
}

/** True only if the socket is certainly not the workload's. */
function isForeign(
  socket: Listening,
  { port, selector, uid }: Declared,
  own: readonly Listening[],
): boolean {
  if (own.includes(socket)) return false;
  // For an app on loopback, the mesh serves the host's other addresses. Only root's sockets can
  // override that.
  const isOfMesh = isLoopback(port.appAddress) && !isLoopback(socket.address);
  if (isOfMesh && socket.uid !== 0) return false;
  if (selector.is === "slice") return isOfUnit(socket) && !isWithin(socket, selector.slice);
  if (uid === undefined) return false; // the kernel does not report a socket's group
  if (socket.uid !== 0) return own.every((one) => one.uid !== socket.uid);
  // Root also binds for others: for systemd socket units, and for servers that drop privileges
  // later.
  return (
    own.length > 0 &&
    socket.cgroup !== SYSTEMD &&
    own.every((one) => one.uid !== 0 || areApart(one, socket))
  );
}

/** The cgroup of systemd itself. Its sockets belong to units that have not started yet. */
const SYSTEMD = "/init.scope";
const isOfUnit = ({ cgroup }: Listening): boolean => cgroup !== undefined && cgroup !== SYSTEMD;
const areApart = (a: Listening, b: Listening): boolean =>
  isOfUnit(a) && isOfUnit(b) && a.cgroup !== b.cgroup;
const isWithin = ({ cgroup = "" }: Listening, slice: string): boolean =>
  `${cgroup}/`.startsWith(`/${slicePath(slice)}/`);

/**
 * The address at which the agent dials the app. It is the declared one, unless the app listens on
 * another host address or another program has it.
 */
function addressOf(
  { port, uid }: Declared,
  portConflicts: ReadonlySet<string>,
  addresses: readonly string[],
  sockets: readonly Listening[],
): string {
  const { appAddress } = port;
  if (!addresses.includes(appAddress)) return appAddress; // loopback
  const own = sockets.filter((socket) => isAtPort(socket, port) && socket.uid === uid);
  const isThere = (address: string): boolean =>
    own.some((socket) => socket.address === address || coversByWildcard(socket, address));
  const inOrder = [appAddress, ...addresses];
  return (
    inOrder.find(isThere) ??
    inOrder.find((address) => !portConflicts.has(listenAddressOf(port, address))) ??
    appAddress
  );
}
