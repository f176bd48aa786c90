// The end of a TLS peer's certificate chain. The rule: no request, stream or flow begins on a
// connection after that time, and both ends replace the connection shortly before (ADR 100). Work
// that has begun continues. The wall clock is read at each use, so a corrected clock takes effect.
import type { Clock } from "#agent/base/clock.ts";

/** Connections are replaced this early, or after three quarters of their time if that is later. */
const MARGIN_MS = 60_000;

export class PeerExpiry {
  readonly notAfterMs: number;
  readonly #clock: Pick<Clock, "wallMs">;
  readonly #replaceAtMs: number;

  /** Create it at the handshake. `notAfterMs` is the earliest end in the chain, in wall time. */
  constructor(notAfterMs: number, clock: Pick<Clock, "wallMs">) {
    this.#clock = clock;
    this.notAfterMs = notAfterMs;
    const leftMs = Math.max(0, notAfterMs - clock.wallMs());
    this.#replaceAtMs = notAfterMs - Math.min(MARGIN_MS, leftMs / 4);
  }

  /** Also true if a date could not be parsed. */
  get isExpired(): boolean {
    return !(this.#clock.wallMs() < this.notAfterMs);
  }

  /** True once the connection should be replaced. */
  get isExpiring(): boolean {
    return !(this.leftMs > 0);
  }

  /** The time until `isExpiring`. */
  get leftMs(): number {
    return this.#replaceAtMs - this.#clock.wallMs();
  }
}
