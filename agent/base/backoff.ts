// Exponential back-off with equal jitter
// (AWS Architecture Blog 2015, "Exponential Backoff And Jitter"), and the wait that a server asks for.
import type { Random } from "./clock.ts";

export class Backoff {
  readonly #baseMs: number;
  readonly #maxMs: number;
  readonly #random: Random | undefined;
  #attempt = 0;

  /** Without `random` there is no jitter, for a delay that no other host shares. */
  constructor(bounds: { baseMs: number; maxMs: number }, random?: Random) {
    this.#baseMs = bounds.baseMs;
    this.#maxMs = bounds.maxMs;
    this.#random = random;
  }

  /** The next wait: uniform between half and all of min(maxMs, baseMs * 2^attempt). */
  nextMs(maxMs = this.#maxMs): number {
    const ceiling = Math.min(maxMs, this.#baseMs * 2 ** this.#attempt);
    if (ceiling < maxMs) this.#attempt++;
    return ceiling / 2 + ((this.#random?.unit() ?? 1) * ceiling) / 2;
  }

  reset(): void {
    this.#attempt = 0;
  }
}

/** The wait in a Retry-After field, which has seconds or a date (RFC 9110 10.2.3). 0 if it has none. */
export function retryAfterMs(field: string | undefined, wallMs: number): number {
  const text = field ?? "";
  const ms = /^\d+$/.test(text) ? 1_000 * Number(text) : Date.parse(text) - wallMs;
  return ms > 0 ? ms : 0;
}
