// Faults that tests inject into a data thread, to exercise its supervisor.
import type { ThreadFault } from "#agent/control/supervisor/thread-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";

/** Injects the fault that a test requested. */
export function injectFault(loop: Loop, fault: ThreadFault): void {
  if (fault === "throw") throw new Error("a test made this thread throw");
  if (fault === "busy") {
    busyLoop(loop, loop.nowMs() + BUSY_FOR_MS);
    return;
  }
  for (;;);
}

const BUSY_FOR_MS = 2_000;
const BUSY_SLICE_MS = 20;
/**
 * Keeps the thread busy, but lets it handle events in between. A timer would leave it idle for a
 * third of the time.
 */
function busyLoop(loop: Loop, untilMs: number): void {
  const pauseAt = performance.now() + BUSY_SLICE_MS;
  while (performance.now() < pauseAt);
  if (loop.nowMs() < untilMs) loop.again({ onReady: () => busyLoop(loop, untilMs) });
}
