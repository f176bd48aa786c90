// Schedules TLS handshakes. The runtime runs five handshake steps per iteration of its loop, and
// defers the rest in LIFO order. Under overload the earliest clients would wait for seconds. So each
// handshake ends a time slice, and the others wait in their scheduling groups (ADR 44).
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { Loop } from "#agent/os/loop/loop.ts";

/**
 * An agent that waited longer has given up, or will before the handshake ends. The capacity goes to
 * the other clients.
 */
const WAIT_MS_MAX = 2_000;
/** An estimate, because the runtime does not report the time. */
const HANDSHAKE_MS = 0.5;

export interface HandshakeWaiter {
  /** Pays for the handshake. */
  readonly group: SchedulingGroup;
  /** Called when the handshake may start. Returns false if the connection is gone, so it costs nothing. */
  beginHandshake(): boolean;
  /** Called if it waited too long. Without this method, the waiter stays queued however long that takes. */
  refuseHandshake?(): void;
}

type HandshakeLoop = Pick<Loop, "scheduler" | "nowMs" | "yieldSoon">;

/** The group of a client of the mesh port, whose workload is not known yet. No namespace has its name. */
export const unverifiedGroup = ({ scheduler }: HandshakeLoop, network: string): SchedulingGroup =>
  scheduler.root.child(" unverified").child(network);

/** Returns true if the handshake may start immediately. Otherwise beginHandshake() is called later. */
export function requestHandshake(loop: HandshakeLoop, waiter: HandshakeWaiter): boolean {
  const { scheduler } = loop;
  const pay = (): void => {
    scheduler.prepay(waiter.group, HANDSHAKE_MS);
    scheduler.endSlice();
    loop.yieldSoon();
  };
  if (scheduler.mayRun) {
    pay();
    return true;
  }
  const sinceMs = loop.nowMs();
  scheduler.enqueue(waiter.group, () => {
    if (loop.nowMs() - sinceMs > WAIT_MS_MAX && waiter.refuseHandshake) waiter.refuseHandshake();
    else if (waiter.beginHandshake()) pay();
  });
  return false;
}
