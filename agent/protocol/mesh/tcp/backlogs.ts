// Divides the memory for the backlogs of one thread's resumable streams (receiver.ts) among peer
// hosts. It uses a dynamic threshold (Choudhury and Hahne 1998): a host may hold three times the
// free memory. So a single host leaves a quarter for the others. DynamicQuota does not fit here,
// because the same bytes count against two limits, and only up to a host's share of each.

/**
 * Limits for stalled streams, and for streams that are about to move. Connections of a host above
 * its share are not read.
 */
export const STALLED_BYTES_MAX = 64 << 20;
export const PAUSING_BYTES_MAX = 256 << 20;
const TIMES_FREE = 3;

/**
 * A host's pausing streams may exceed the limit for stalled ones. That surplus is not counted, so
 * it takes no capacity from other hosts' stalled streams.
 */
const counted = (bytes: number, max: number): number =>
  Math.min(bytes, (max * TIMES_FREE) / (TIMES_FREE + 1));

export class Backlogs {
  /** Total over all hosts. */
  bytes = 0;
  readonly #byHost = new Map<string, number>();
  #stalled = 0;
  #pausing = 0;

  /** `bytes` is negative for a release. */
  add(host: string, bytes: number): void {
    if (bytes === 0) return;
    const before = this.#byHost.get(host) ?? 0;
    const now = before + bytes;
    if (now === 0) this.#byHost.delete(host);
    else this.#byHost.set(host, now);
    this.bytes += bytes;
    this.#stalled += counted(now, STALLED_BYTES_MAX) - counted(before, STALLED_BYTES_MAX);
    this.#pausing += counted(now, PAUSING_BYTES_MAX) - counted(before, PAUSING_BYTES_MAX);
  }

  hasRoom(host: string, isPausing: boolean): boolean {
    const free = isPausing ? PAUSING_BYTES_MAX - this.#pausing : STALLED_BYTES_MAX - this.#stalled;
    return (this.#byHost.get(host) ?? 0) < TIMES_FREE * free;
  }
}
