// The real clock and timers, for the control plane. The data path takes its time from the loop.
import type { Clock, Timers } from "../../base/clock.ts";

export const systemClock = (): Clock => ({
  nowMs: () => performance.now(),
  wallMs: () => Date.now(),
});

interface Shared {
  readonly dueMs: number;
  run(): void;
}

/** Tasks that wait this long may wait a second more. */
const LONG_MS = 5_000;
const LONG_SLACK_MS = 1_000;
/** A search for due tasks visits all of them. So it is followed by a pause, of 1 ms for this many tasks. */
const TASKS_PER_PAUSE_MS = 16;

/** A wake-up of an idle thread costs some 100 us, most tasks less: those with slack run when another one is due. */
export function systemTimers(): Timers {
  const shared = new Set<Shared>();
  let freeAtMs = 0;
  const runShared = (): void => {
    const nowMs = performance.now();
    if (nowMs < freeAtMs) return;
    freeAtMs = nowMs + Math.floor(shared.size / TASKS_PER_PAUSE_MS);
    for (const one of shared) if (one.dueMs <= nowMs) one.run();
  };
  return {
    after(afterMs, task, slackMs = afterMs < LONG_MS ? 0 : LONG_SLACK_MS) {
      const run = (): void => {
        timer.cancel();
        task();
      };
      const one = { dueMs: performance.now() + afterMs, run };
      const latest = setTimeout(() => {
        run();
        runShared();
      }, afterMs + slackMs);
      if (slackMs > 0) shared.add(one);
      const timer = {
        cancel() {
          shared.delete(one);
          clearTimeout(latest);
        },
      };
      return timer;
    },
  };
}
