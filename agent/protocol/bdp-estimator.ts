// Estimates the receive window that a link needs from its bandwidth-delay product (BDP), as Linux
// does for TCP (tcp_rcv_space_adjust). Only bytes that were read count, so a slow reader's window
// stays small.

/** The window in multiples of the bytes read in one round trip. It outgrows TCP's slow start. */
const HEADROOM = 4;
/** About the speed of one thread. A window for a higher rate would only fill the kernel's queues. */
const BYTES_PER_MS_MAX = 1 << 20;
/** Fills 3 Gbit/s over a round trip of 40 ms. */
const WINDOW_BYTES_MAX = 16 << 20;

export class BdpEstimator {
  /** The start of the current sample, which lasts at least one round trip. */
  #sinceMs: number;
  #readBytes = 0;
  #windowBytes: number;

  /** `windowBytes` is the first estimate. */
  constructor(nowMs: number, windowBytes = 0) {
    this.#sinceMs = nowMs;
    this.#windowBytes = windowBytes;
  }

  /**
   * Records bytes that were read, and returns the window in bytes. It rises at once, and falls by
   * at most a quarter per sample. `rttMs` is 0 while it is unknown.
   */
  onRead(bytes: number, nowMs: number, rttMs: number): number {
    const elapsedMs = nowMs - this.#sinceMs;
    this.#readBytes += bytes;
    let perRoundTrip = this.#readBytes;
    if (elapsedMs > rttMs) {
      perRoundTrip *= rttMs / elapsedMs;
      this.#windowBytes *= 0.75;
      this.#sinceMs = nowMs;
      this.#readBytes = 0;
    }
    const needed = Math.min(HEADROOM * perRoundTrip, BYTES_PER_MS_MAX * rttMs, WINDOW_BYTES_MAX);
    this.#windowBytes = Math.floor(Math.max(this.#windowBytes, needed));
    return this.#windowBytes;
  }
}
