// The pings of a mux session. They measure the round trip between the agents, which the kernel
// cannot do across a gateway. They also confirm that the peer has read all earlier frames. A socket
// must stay open until then, because a late frame would cause a reset, which discards unsent bytes.
import type { Clock } from "#agent/base/clock.ts";

const SAMPLE_EVERY_MS = 100;
/**
 * A minimum is forgotten after a pause of this length, because the route may have changed. During a
 * transfer it stays, because those samples include the transfer's own queue.
 */
const FORGET_AFTER_MS = 10_000;

export class SessionPing {
  /** The shortest recent round trip. 0 before the first sample. */
  rttMs = 0;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #sendPing: () => void;
  #sentMs: number | undefined;
  #sampledMs = Number.NEGATIVE_INFINITY;
  /** `pinged`: the outstanding ping follows all frames that need a confirmation. */
  #delivery: "confirmed" | "unconfirmed" | "pinged" = "confirmed";
  #isConfirming = false;
  #onReply: (() => void) | undefined;

  constructor(clock: Pick<Clock, "nowMs">, sendPing: () => void) {
    this.#clock = clock;
    this.#sendPing = sendPing;
  }

  get isConfirmed(): boolean {
    return this.#delivery === "confirmed";
  }

  /** How long the outstanding ping has waited. 0 if there is none. */
  get waitedMs(): number {
    return this.#sentMs === undefined ? 0 : this.#clock.nowMs() - this.#sentMs;
  }

  /** Takes a sample, unless the last one is recent. */
  measure(): void {
    if (this.#clock.nowMs() - this.#sampledMs >= SAMPLE_EVERY_MS) this.#ping();
  }

  /** Calls `run` at the next pong, if one arrives. */
  whenReplied(run: () => void): void {
    this.#onReply = run;
    this.#ping();
  }

  /** Marks the frames so far as ones that must not be lost. */
  requireConfirmation(): void {
    this.#delivery = "unconfirmed";
    if (this.#isConfirming) this.#ping();
  }

  /** From now on, pings whenever `isConfirmed` is false. */
  startConfirming(): void {
    this.#isConfirming = true;
    if (!this.isConfirmed) this.#ping();
  }

  /** Returns false if no ping was sent. */
  onPong(): boolean {
    if (this.#sentMs === undefined) return false;
    const nowMs = this.#clock.nowMs();
    const isStale = nowMs - this.#sampledMs > FORGET_AFTER_MS;
    this.rttMs = isStale ? this.waitedMs : Math.min(this.rttMs, this.waitedMs);
    this.#sampledMs = nowMs;
    this.#sentMs = undefined;
    if (this.#delivery === "pinged") this.#delivery = "confirmed";
    else if (this.#isConfirming) this.startConfirming();
    this.#onReply?.();
    this.#onReply = undefined;
    return true;
  }

  #ping(): void {
    if (this.#sentMs !== undefined) return;
    this.#sentMs = this.#clock.nowMs();
    if (this.#delivery === "unconfirmed") this.#delivery = "pinged";
    this.#sendPing();
  }
}
