// Two programs of a host may share a port number, each at its own address. Only one of them is the workload that declared the port: here it is found out
// where the other ones are. An uncertain address counts as the workload's, and stays behind its policies.
import { formatListenAddress } from "../base/net/listen-address.ts";
import type { Listening } from "../os/host/listening.ts";
import { slicePath } from "../os/host/slice.ts";
import type { InboundPort, LocalWorkload } from "../policy/local-workload.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import type { HostOwners } from "./redirect-input.ts";

export interface HostSockets {
  readonly sockets: readonly Listening[];
  /** Those of loopback too. */
  readonly addresses: readonly string[];
  readonly owners: Pick<HostOwners, "uidOf">;
  /** Places that were taken when it was last looked: a program that restarts finds its own as it was. */
  readonly before: ReadonlySet<string>;
}

type AppPort = Pick<InboundPort, "appAddress" | "appPort" | "protocol">;

/** A workload's port, and who its processes are. */
interface Declared {
  readonly port: AppPort;
  readonly selector: LocalWorkload["selector"];
  /** Undefined: they are not chosen by user, or this host does not have him. */
  readonly uid: number | undefined;
}

/** The snapshot with what this host's sockets add to it. */
export function withPortConflicts(snapshot: Snapshot, host: HostSockets): Snapshot {
  const portConflicts = new Set<string>();
  const movedTo = new Map<AppPort, string>();
  for (const declared of declaredPorts(snapshot, host.owners)) {
    const conflicts = conflictsOf(declared, host);
    for (const one of declared) {
      const address = addressOf(one, conflicts, snapshot.host.addresses, host.sockets);
      if (address !== one.port.appAddress) movedTo.set(one.port, address);
      // The workload would be called there, so it is no other program's.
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

/** The addresses of `host` at which a workload would have this port if it declared it. Those with a listening socket come first. */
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

/** By port number: several workloads may share one. */
function declaredPorts(
  { workloads }: Snapshot,
  owners: HostSockets["owners"],
): Iterable<Declared[]> {
  const found = new Map<string, Declared[]>();
  for (const { selector, ports } of workloads) {
    const uid = uidIn(selector, owners);
    for (const port of ports) {
      const key = listenAddressOf(port, "");
      found.set(key, [...(found.get(key) ?? []), { port, selector, uid }]);
    }
  }
  return found.values();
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
    // While the workload is down, less is known of who is not it.
    return there.every(
      (socket) =>
        (wasConflict && own.length === 0) || declared.every((one) => isForeign(socket, one, own)),
    );
  };
  const candidates = [...new Set([...addresses, ...loopbackOf(here)])];
  return new Set(candidates.filter(isConflict).map((address) => listenAddressOf(port, address)));
}

/** All of 127.0.0.0/8 is local, and every user may listen on all of it: root's come first. */
const LOOPBACK_MAX = 16;
const loopbackOf = (here: readonly Listening[]): readonly string[] => {
  const local = here.filter(({ address }) => isLoopback(address));
  const byRoot = local.filter(({ uid }) => uid === 0);
  return [...new Set([...byRoot, ...local].map(({ address }) => address))].slice(0, LOOPBACK_MAX);
};

const isAtPort = ({ isUdp, port }: Listening, { appPort, protocol }: AppPort): boolean =>
  port === appPort && isUdp === (protocol === "udp");

/** Bound to all addresses, and so to this one. */
const coversByWildcard = ({ address: bound }: Listening, address: string): boolean =>
  bound === "*" || bound === (address.includes(":") ? "::" : "0.0.0.0");

/** The workload's sockets: those of its user. A server may have been started by root: then those at the declared address. */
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

/** Certainly none of the workload's. */
function isForeign(
  socket: Listening,
  { port, selector, uid }: Declared,
  own: readonly Listening[],
): boolean {
  if (own.includes(socket)) return false;
  // Of an app on loopback the mesh serves the host's addresses: only root may have other plans for them.
  const isOfMesh = isLoopback(port.appAddress) && !isLoopback(socket.address);
  if (isOfMesh && socket.uid !== 0) return false;
  if (selector.is === "slice") return isOfUnit(socket) && !isWithin(socket, selector.slice);
  if (uid === undefined) return false; // the kernel does not show a socket's group
  if (socket.uid !== 0) return own.every((one) => one.uid !== socket.uid);
  // Root binds for others too: for systemd's socket units, and for servers that change their user later.
  return (
    own.length > 0 &&
    socket.cgroup !== SYSTEMD &&
    own.every((one) => one.uid !== 0 || areApart(one, socket))
  );
}

const isLoopback = (address: string): boolean => address.startsWith("127.") || address === "::1";

/** Its sockets are for units that are yet to start. */
const SYSTEMD = "/init.scope";
const isOfUnit = ({ cgroup }: Listening): boolean => cgroup !== undefined && cgroup !== SYSTEMD;
const areApart = (a: Listening, b: Listening): boolean =>
  isOfUnit(a) && isOfUnit(b) && a.cgroup !== b.cgroup;
const isWithin = ({ cgroup = "" }: Listening, slice: string): boolean =>
  `${cgroup}/`.startsWith(`/${slicePath(slice)}/`);

/** Where the agent calls the app: as declared, unless the app is seen at another address of the host, or another program there. */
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
