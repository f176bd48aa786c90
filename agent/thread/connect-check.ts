// The first data thread answers for servers while their callers wait in connect(). worker.ts loads this once it serves: until then calls are let in.
import { ForgottenCalls, type ForgottenCallsDeps } from "../os/container-conntrack.ts";
import { uidOf } from "../os/host/host-facts.ts";
import type { Loop } from "../os/loop/loop.ts";
import { HeldCalls } from "../os/netlink/nfqueue.ts";
import { Standings } from "../proxy/connect-check/checker.ts";
import { reportFailedConnect } from "../proxy/connect-check/failed-connect.ts";
import type { DataPlane } from "../proxy/data-plane.ts";

export interface ThreadHeldCalls extends Pick<ForgottenCalls, "heard"> {
  close(): void;
}

export function startHeldCalls(
  loop: Loop,
  plane: DataPlane,
  containerPort: number,
  threads: ForgottenCallsDeps,
): ThreadHeldCalls {
  const standings = new Standings(plane);
  const failed = (standing: string) =>
    plane.deps.metrics.counter("ironmesh_connects_failed_total", { standing });
  const forgotten = new ForgottenCalls(loop, containerPort, threads);
  const calls = new HeldCalls(
    loop,
    (call, answer) =>
      standings.ask(call, (standing) => {
        answer(standing);
        if (standing === "up") return;
        failed(standing).add();
        reportFailedConnect(plane, call, standing, localUid);
      }),
    (packet, tell) => forgotten.take(packet, tell),
    (code) =>
      plane.deps.log.warn("connections to a server that is down are accepted and then closed", {
        reason: `the kernel does not let the agent hold them (NFQUEUE): ${code}`,
      }),
  );
  return {
    heard: (...answer) => forgotten.heard(...answer),
    close() {
      calls.close();
      standings.close();
    },
  };
}

/** Undefined also if /etc/passwd cannot be read: the call then counts as the host's. */
function localUid(user: string): number | undefined {
  try {
    return uidOf(user);
  } catch {
    return undefined;
  }
}
