// Wires the connect check on the first data thread: tests whether a server is up while its client
// waits in connect(). worker.ts loads this once it serves. Until then, all connections are
// accepted.

import type { PendingConnect } from "#agent/contracts/mesh/pending-connect.ts";
import { ConntrackRestorer, type ConntrackRestorerDeps } from "#agent/os/container-conntrack.ts";
import { preloadUsers, uidOf } from "#agent/os/host/host-facts.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { ConnectQueue } from "#agent/os/netlink/nfqueue.ts";
import { ConnectChecker } from "#agent/proxy/connect-check/checker.ts";
import { DroppedSyns } from "#agent/proxy/connect-check/dropped-syns.ts";
import { checkDynamicPort } from "#agent/proxy/connect-check/dynamic-ports.ts";
import { reportFailedConnect } from "#agent/proxy/connect-check/failed-connect.ts";
import { isToRemovedPort } from "#agent/proxy/connect-check/removed-ports.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { isToUndeclaredPort, makeNewTasks } from "./new-tasks.ts";

export interface ThreadConnectCheck extends Pick<ConntrackRestorer, "onReply"> {
  readonly queue: Pick<ConnectQueue, "fd" | "isClosed">;
  onSnapshotChanged(): void;
  end(how: "close" | "handOver"): void;
}

export function startConnectCheck(
  loop: Loop,
  plane: DataPlane,
  { containerPort, queueFd }: { containerPort: number; queueFd: number | undefined },
  threads: ConntrackRestorerDeps,
): ThreadConnectCheck {
  void preloadUsers();
  const checker = new ConnectChecker(plane);
  const dropped = new DroppedSyns({
    clock: plane.context,
    timers: plane.deps.wheel,
    onFailure: (call, result) => {
      plane.deps.metrics.counter("ironmesh_connect_failures_total", { reason: result }).add();
      reportFailedConnect(plane, call, result, localUid);
    },
  });
  const forgotten = new ConntrackRestorer(loop, containerPort, threads);
  const newTasks = makeNewTasks(loop, plane);
  const isServed = ({ to }: PendingConnect): boolean =>
    plane.view !== undefined &&
    plane.releasedPorts.inboundFor(plane.view, { is: "plain", ...to }) !== undefined;
  const check: ConstructorParameters<typeof ConnectQueue>[1] = (call, reply) => {
    if (checkDynamicPort(plane, call, reply)) return;
    const arrivedMs = plane.context.nowMs();
    if (isToRemovedPort(plane, call)) reply(isServed(call) ? "up" : "silent");
    else if (isToUndeclaredPort(plane, call)) reply("up");
    else
      checker.check(call, (result) => {
        reply(result);
        dropped.onResult(call, result, arrivedMs);
      });
  };
  const calls = new ConnectQueue(
    loop,
    (call, reply) =>
      newTasks.hold(
        call,
        () => check(call, reply),
        () => reply("silent"),
      ),
    (packet, report) => forgotten.check(packet, report),
    (code) =>
      plane.deps.log.warn("connections to a server that is down are accepted and then closed", {
        reason: `the kernel does not let the agent queue them (NFQUEUE): ${code}`,
      }),
    queueFd,
  );
  return {
    queue: calls,
    onReply: (...reply) => forgotten.onReply(...reply),
    onSnapshotChanged: () => checker.onSnapshotChanged(),
    end(how) {
      newTasks.close();
      calls[how]();
      dropped.close();
    },
  };
}

/** Also returns undefined if /etc/passwd is unreadable. The call then counts as the host's. */
function localUid(user: string): number | undefined {
  try {
    return uidOf(user);
  } catch {
    return undefined;
  }
}
