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
const SECOND_MS = 1_000;
/** The runtime counts whole milliseconds, so a timer may fire just before its second. */
const ROUNDING_MS = 2;
/** 24.8 days. setTimeout() replaces a longer delay with 1 ms. */
export const TIMEOUT_MS_MAX = 2 ** 31 - 1;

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
      const nowMs = performance.now();
      const one = { dueMs: nowMs + afterMs, run };
      let latest: ReturnType<typeof setTimeout>;
      const wait = (leftMs: number): void => {
        latest = setTimeout(
          () => {
            if (leftMs > TIMEOUT_MS_MAX) return wait(leftMs - TIMEOUT_MS_MAX);
            run();
            runShared();
          },
          Math.min(leftMs, TIMEOUT_MS_MAX),
        );
      };
      wait(slackMs > 0 ? alignedDelayMs(nowMs, afterMs, slackMs) : afterMs);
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

/**
 * The delay until the last whole second within the slack, or half second for a shorter timer.
 * Without one it is `afterMs`, so that a periodic task moves forward until it meets the others.
 */
export function alignedDelayMs(nowMs: number, afterMs: number, slackMs: number): number {
  const gridMs = afterMs + slackMs < SECOND_MS ? SECOND_MS / 2 : SECOND_MS;
  const latestMs = nowMs + afterMs + slackMs + ROUNDING_MS;
  return Math.max(afterMs, Math.ceil(latestMs - (latestMs % gridMs) - nowMs));
}
