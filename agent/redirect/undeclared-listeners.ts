// Finds the listeners of STRICT workloads that no Workload declares. They accept plaintext from any
// client, although their workload looks protected.
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import type { Owner } from "#agent/os/host/cgroup.ts";
import type { Listening } from "#agent/os/host/listening.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import { type LocalWorkload, mtlsAt } from "#agent/policy/local-workload.ts";

/** A UDP socket from this port on is usually a client's. */
export const EPHEMERAL_FIRST = 32_768;
const SSH_PORT = 22;

/**
 * Maps `NAMESPACE/NAME` to its ports, such as `TCP 41234`. `owners` come from ownersInOrder(). The
 * kernel reports neither a socket's group nor the sockets of other network namespaces.
 */
export function findUndeclaredListeners(
  workloads: readonly LocalWorkload[],
  owners: readonly { readonly owner: Owner; readonly workload: LocalWorkload }[],
  sockets: readonly Listening[],
): ReadonlyMap<string, ReadonlySet<string>> {
  const declared = new Set(
    workloads.flatMap(({ ports }) =>
      ports.map((one) => nameOf(one.protocol === "udp", one.appPort)),
    ),
  );
  const others = workloads.find(({ selector }) => selector.is === "others");
  const ownerOf = (socket: Listening) => owners.find(({ owner }) => owns(owner, socket))?.workload;
  // A server that starts as root, such as nginx, leaves the ranges of its workers' user unused.
  const unused = workloads.filter(
    (workload) =>
      !sockets.some((socket) => isDynamic(workload, socket) && ownerOf(socket) === workload),
  );
  const found = new Map<string, Set<string>>();
  for (const socket of sockets.filter(isServing).sort((a, b) => a.port - b.port)) {
    const { isUdp, port } = socket;
    const owner = ownerOf(socket) ?? others;
    const workload =
      owner ?? unused.find((candidate) => socket.uid === 0 && isDynamic(candidate, socket));
    if (workload === undefined || mtlsAt(workload, port).mtls !== "strict") continue;
    if ((owner && isDynamic(owner, socket)) || declared.has(nameOf(isUdp, port))) continue;
    const name = `${workload.namespace}/${workload.name}`;
    const text = nameOf(isUdp, port) + (owner ? "" : " (opened by root, so not dynamic)");
    found.set(name, (found.get(name) ?? new Set<string>()).add(text));
  }
  return found;
}

const isDynamic = ({ dynamicPorts = [] }: LocalWorkload, { isUdp, port }: Listening): boolean =>
  !isUdp && isInRanges(dynamicPorts, port);

const nameOf = (isUdp: boolean, port: number): string => `${isUdp ? "UDP" : "TCP"} ${port}`;

const isServing = ({ address, port, isUdp }: Listening): boolean =>
  !isLoopback(address) && (isUdp ? port < EPHEMERAL_FIRST : port !== SSH_PORT);

function owns(owner: Owner, { uid, cgroup = "" }: Listening): boolean {
  if (owner.is === "uid") return owner.uid === uid;
  if (owner.is !== "slice" && owner.is !== "cgroup") return false;
  return `${cgroup}/`.startsWith(`/${owner.is === "slice" ? slicePath(owner.slice) : owner.path}/`);
}
