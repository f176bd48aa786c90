// Wires the hold for new tasks' connections to the data plane and the kernel.
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { PendingConnect } from "#agent/contracts/mesh/pending-connect.ts";
import { NetworkNamespaces } from "#agent/os/host/network-namespaces.ts";
import { networkOwnerOf, TaskCgroups } from "#agent/os/host/task-cgroups.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { listenerAt } from "#agent/os/netlink/socket-owner.ts";
import { taskIdsOf } from "#agent/policy/lookup/process-selectors.ts";
import { NewTasks } from "#agent/proxy/connect-check/new-tasks.ts";
import { resolveDestination } from "#agent/proxy/context/destination.ts";
import { dynamicOwnerAt } from "#agent/proxy/context/dynamic-ports.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";

export function makeNewTasks(loop: Loop, plane: DataPlane): NewTasks {
  const cgroups = new TaskCgroups();
  const namespaces = new NetworkNamespaces();
  let declared: { readonly of: object; readonly ids: readonly string[] } | undefined;
  return new NewTasks({
    timers: loop.wheel,
    nowMs: () => loop.nowMs(),
    host: () => plane.view?.snapshot.taskHost,
    applied: () => plane.clientChanges.tasks,
    redirectedPorts: () => plane.clientChanges.ports,
    declared: () => {
      const of = plane.view?.snapshot.workloads ?? [];
      if (declared?.of !== of) declared = { of, ids: taskIdsOf(of) };
      return declared.ids;
    },
    containers: () => plane.containers.reported,
    lacksNames: () => plane.view !== undefined && plane.containers.mayLackName(plane.view),
    cgroups: (where, isWanted) => cgroups.list(where, isWanted),
    addressesOf: (paths) =>
      (paths.length === 0 ? [] : namespaces.read(paths.map(networkOwnerOf))).map((one) =>
        one.is === "bridged" ? one.addresses : [],
      ),
    clientOf: ({ from, to }, isUdp) => plane.deps.ownerOf(from, to, isUdp),
    listenerAt: (to) => listenerAt(loop, to),
    kindOf: (call) => {
      if (plane.view?.ownPortAt(call.to) !== undefined) return "declared_port";
      if (!isToUndeclaredPort(plane, call)) return "mesh";
      return dynamicOwnerAt(plane, call.to) === undefined ? "undeclared_port" : "declared_port";
    },
  });
}

/** True if only agent/redirect/plan/new-tasks.ts queues this SYN, so it needs no connect check. */
export const isToUndeclaredPort = (
  { view, deps }: DataPlane,
  { to, isLocal }: PendingConnect,
): boolean =>
  view?.snapshot.taskHost !== undefined &&
  !isVirtual(to.address) &&
  view.ownPortAt(to) === undefined &&
  !(isLocal && resolveDestination(view, to).is === "service") &&
  deps.isLocalAddress(to.address);
