// Finds the local clients that may belong to a Workload or task for which the kernel has no rule. They
// arrive with the identity of their host or of another Workload, and must get none. A lookup only
// rejects, and runs only while such a Workload exists (docs/design/redirect.md).
import { join } from "node:path";
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { SocketOwner } from "#agent/base/net/net.ts";
import { type CgroupMounts, cgroupMounts, inodeOf, readCgroup } from "#agent/os/host/cgroup.ts";
import { knownNameOf, knownUidOf, usesDirectory } from "#agent/os/host/host-users.ts";
import { NetworkNamespaces } from "#agent/os/host/network-namespaces.ts";
import { cgroupIdsBelow, childrenOf } from "#agent/os/host/process-cgroup.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import { isUntraceable } from "#agent/os/host/task-cgroups.ts";
import type { Unmatched } from "#agent/policy/lookup/applied-selectors.ts";
import { cgroupsOf, containersOf, taskIdsOf } from "#agent/policy/lookup/process-selectors.ts";
import { CONTAINER_CGROUP, type NewTasks } from "#agent/proxy/connect-check/new-tasks.ts";
import type { ClientSocket } from "#agent/proxy/context/client-changes.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";

/** The precedence of the rules, as in rankOf(). Containers and cgroups have 0. */
const RANKS: Partial<Record<string, number>> = { user: 1, uid: 1, slice: 2, gid: 3, others: 4 };
/** Docker and podman create their containers' cgroups below these. */
const RUNTIME_CGROUPS = ["system.slice", "docker", "machine.slice", "libpod_parent"];

let cachedMounts: CgroupMounts | undefined;

export function doubtfulClients(plane: DataPlane, tasks: NewTasks): DataPlane["isInDoubt"] {
  const namespaces = new NetworkNamespaces();
  return (client, socket, isUdp) => {
    const { mesh, workload = -1 } = client;
    const { from, to, is } = socket;
    const own = mesh.snapshot.workloads[workload];
    // Its other calls fail by themselves, because they need a certificate.
    if (own?.isClosed && !isVirtual(to.address) && mesh.isOwnAddress(to.address)) return true;
    // A task's SYNs wait for its rules, unless the queue was full or had no reader.
    const mayBeTask = mesh.snapshot.taskHost && (isUdp || !own || taskIdsOf([own]).length === 0);
    if (mayBeTask && tasks.isWaiting({ from, to, isLocal: is !== "container" }, isUdp)) return true;
    if (is !== "container") return hasRival(plane, client, socket);
    const link = plane.containers.reported.links?.[from.address];
    return link === undefined ? plane.containers.mayLackName(mesh) : !namespaces.hasLink(link);
  };
}

/** True if a missing rule might have matched the socket before the rule that did. */
function hasRival(
  plane: DataPlane,
  { mesh, workload = -1 }: ClientView,
  { from, to, is }: ClientSocket,
): boolean {
  const own = mesh.snapshot.workloads[workload];
  const rank = RANKS[own?.selector.is ?? "others"] ?? 0;
  // Of two selectors of one kind, only the outer one can match the other's processes.
  const mayYield = ({ selector }: Unmatched, path: string): boolean =>
    own?.selector.is !== selector.is || pathsOf(own).some((outer) => path.startsWith(`${outer}/`));
  const rivals = plane.clientChanges.unmatched.filter(
    (one) =>
      (RANKS[one.selector.is] ?? 0) <= rank &&
      (one.ruled?.some((rule) => mayYield(one, rule[0]) && isRecreated(rule)) ?? true) &&
      !containersOf(one).some((name) => plane.containers.isBridged(name)),
  );
  const owner = rivals.length === 0 ? undefined : plane.deps.ownerOf(from, to, is === "udp");
  return rivals.some((one) => maySelect(plane, one, owner, rank === RANKS["others"]));
}

const pathsOf = (workload: Unmatched): readonly string[] =>
  workload.selector.is === "slice" ? [slicePath(workload.selector.slice)] : cgroupsOf(workload);

/** Costs one stat(2). */
function isRecreated([path, inode]: readonly [string, number]): boolean {
  cachedMounts ??= cgroupMounts();
  return (inodeOf(`${cachedMounts.unified}/${path}`) ?? inode) !== inode;
}

/**
 * `owner` is undefined for a closed socket. `byDefault` is the result where this host cannot tell, as
 * with cgroups v1 or a directory server that is down.
 */
function maySelect(
  { containers }: DataPlane,
  workload: Unmatched,
  owner: SocketOwner | undefined,
  byDefault: boolean,
): boolean {
  const { selector } = workload;
  if (selector.is === "user") {
    if (owner === undefined) return byDefault && knownUidOf(selector.user) !== undefined;
    const name = knownNameOf(owner.uid);
    return name === undefined ? byDefault && usesDirectory() : name === selector.user;
  }
  cachedMounts ??= cgroupMounts();
  const mounts = cachedMounts;
  if (isUntraceable(workload, mounts)) return byDefault;
  const roots = [mounts.unified, mounts.freezer, mounts.systemd].flatMap((root) => root ?? []);
  const names = containersOf(workload);
  const reported = containers.reported.cgroups ?? [];
  const unnamed = (names.length === 0 ? [] : RUNTIME_CGROUPS)
    .flatMap((parent) => childrenOf(join(roots[0] ?? "", parent)).map((one) => join(parent, one)))
    .filter((path) => CONTAINER_CGROUP.test(path) && !reported.some(([, at]) => at === path));
  const paths = [
    ...pathsOf(workload),
    ...reported.flatMap(([name, path]) => (names.includes(name) ? path : [])),
  ];
  const has = (path: string, otherwise: boolean): boolean => {
    const rule = readCgroup(path, mounts);
    if (rule?.is === "class" && owner?.classId !== undefined) return rule.classId === owner.classId;
    if (rule?.is === "cgroup" && owner?.cgroupId !== undefined)
      return cgroupIdsBelow(join(roots[0] ?? "", path))?.has(owner.cgroupId) ?? otherwise;
    return otherwise && roots.some((root) => inodeOf(join(root, path)) !== undefined);
  };
  return paths.some((path) => has(path, byDefault)) || unnamed.some((path) => has(path, false));
}
