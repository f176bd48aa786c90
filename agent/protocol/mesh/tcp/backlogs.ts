// The memory for the backlogs of one thread's links (receiver.ts), divided among peer hosts by a dynamic threshold
// (Choudhury and Hahne 1998): a host may hold three times what is still free. One host alone thus leaves a quarter to the others.

/** For stalled links, and for links that are about to move. Beyond its part a host's connections are not read. */
export const STALLED_BYTES_MAX = 64 << 20;
export const PAUSING_BYTES_MAX = 256 << 20;
const TIMES_FREE = 3;

/** A host's pausing links may hold more than the bound for stalled ones. That surplus takes no room from other hosts' stalled links. */
const counted = (bytes: number, max: number): number =>
  Math.min(bytes, (max * TIMES_FREE) / (TIMES_FREE + 1));

export class Backlogs {
  /** Of all hosts. */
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
