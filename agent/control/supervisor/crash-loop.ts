// Detects a crash loop of data threads.

/**
 * More deaths than this within DEATHS_WINDOW_MS indicate a bug that new threads cannot fix. The
 * process then exits, and systemd takes over.
 */
const DEATHS_MAX = 5;
/** An agent runs for months. A crash once a week deserves a report, but not an exit. */
export const DEATHS_WINDOW_MS = 600_000;

export class CrashLoopDetector {
  /** Times of the last DEATHS_MAX deaths. */
  readonly #atMs: number[] = [];

  /** Records a death. Returns true if it exceeds the limit. */
  isTooOften(nowMs: number): boolean {
    const oldest = this.#atMs[0];
    const isFull = this.#atMs.length >= DEATHS_MAX;
    if (isFull && oldest !== undefined && nowMs - oldest < DEATHS_WINDOW_MS) return true;
    if (isFull) this.#atMs.shift();
    this.#atMs.push(nowMs);
    return false;
  }
}

export const tooManyDeaths = (reason: string): string =>
  `data threads died ${DEATHS_MAX + 1} times within ${DEATHS_WINDOW_MS / 60_000} minutes, so the agent exits; last cause: ${reason.trim()}. That is a bug: report it with this log`;
