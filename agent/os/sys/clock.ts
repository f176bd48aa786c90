// The real clock and timers, for the control plane. The data path takes its time from the loop.
import type { Clock, Timers } from "#agent/base/clock.ts";

export const systemClock = (): Clock => ({
  nowMs: () => performance.now(),
  wallMs: () => Date.now(),
});

interface Shared {
  readonly dueMs: number;
  run(): void;
}

/** Timers of at least this length get one second of slack by default. */
const LONG_MS = 5_000;
const LONG_SLACK_MS = 1_000;
/** A scan for due tasks visits all of them, so scans are spaced by 1 ms per this many tasks. */
const TASKS_PER_PAUSE_MS = 16;

/**
 * Timers that share wake-ups: a task with slack runs when another one is due. Waking an idle thread
 * costs about 100 us, more than most tasks.
 */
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
