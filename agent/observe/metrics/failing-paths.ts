// Recognizes a path that always fails while other paths succeed (docs/design/telemetry.md). It holds
// only hashes, so the count that results reveals no path.

/** At a background of 1 % of errors, one failure in 10,000 is the third in a row. */
const FAILURES_IN_A_ROW = 3;
const PATHS_MAX = 32;

export class FailingPaths {
  /** The paths whose last request failed. */
  readonly #paths = new Map<number, { failures: number; successes: number }>();
  #successes = 0;

  addSuccess(pathHash: number): void {
    this.#successes++;
    if (this.#paths.size > 0) this.#paths.delete(pathHash);
  }

  /** Returns true if the path always fails. */
  addFailure(pathHash: number): boolean {
    const path = this.#paths.get(pathHash) ?? this.#track(pathHash);
    // In an outage of the whole service, nothing succeeds between two failures.
    if (path.successes !== this.#successes) path.failures++;
    path.successes = this.#successes;
    return path.failures >= FAILURES_IN_A_ROW;
  }

  #track(pathHash: number) {
    if (this.#paths.size >= PATHS_MAX) {
      // Single failures leave first, so that a scan does not displace a failing path.
      const [oldest = 0] = this.#paths.keys();
      const single = this.#paths.entries().find(([, { failures }]) => failures === 1);
      this.#paths.delete(single?.[0] ?? oldest);
    }
    const path = { failures: 1, successes: this.#successes };
    this.#paths.set(pathHash, path);
    return path;
  }
}
