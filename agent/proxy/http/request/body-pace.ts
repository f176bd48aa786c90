// Request body timeout: checks that a client keeps sending a body that the app waits for, because a
// slow sender occupies an app's worker. Progress is counted per time window, so each piece costs
// only an addition. The timeout is suspended while the wait is not the client's fault: during
// upstream backpressure, before the app's 100 Continue, and once a response has started.
//
//   suspended <-> running
import type { BodyKind } from "#agent/protocol/http1/head.ts";

const NEVER = Number.POSITIVE_INFINITY;
/**
 * Minimum bytes per window for a fixed-length body, unless less remains. A chunked body may be a
 * slow event stream and needs only one byte.
 */
const LENGTH_BYTES_MIN = 1024;

export class BodyPace {
  #windowMs = 0;
  #bytesMin = 1;
  #count = 0;
  #isWanted = false;
  #waitsForContinue = false;
  /** When the current window ends. */
  dueMs = NEVER;

  /** Starts the timeout for a new body. A `windowMs` of 0 disables it. */
  begin(kind: BodyKind, windowMs: number, nowMs: number, waitsForContinue: boolean): void {
    this.#windowMs = windowMs;
    this.#isWanted = this.#windowMs > 0;
    this.#bytesMin = kind === "length" ? LENGTH_BYTES_MIN : 1;
    this.#waitsForContinue = waitsForContinue;
    this.resume(nowMs);
  }

  onBytes(bytes: number, nowMs: number): void {
    this.#waitsForContinue = false;
    const count = this.#count + bytes;
    if (count >= this.#bytesMin || this.dueMs === NEVER) this.resume(nowMs);
    // Carry the excess over to the next window, so that the result does not depend on window
    // boundaries.
    this.#count = count % this.#bytesMin;
  }

  /** Called when the app sends 100 Continue. */
  continued(nowMs: number): void {
    this.#waitsForContinue = false;
    this.resume(nowMs);
  }

  /** Suspends the timeout during upstream backpressure. */
  suspend(): void {
    this.dueMs = NEVER;
  }

  /** Starts a new window, if the client is expected to send. */
  resume(nowMs: number): void {
    this.#count = 0;
    const isClients = this.#isWanted && !this.#waitsForContinue;
    this.dueMs = isClients ? nowMs + this.#windowMs : NEVER;
  }

  /** Stops the timeout, because the body is complete or no longer needed. */
  end(): void {
    this.#isWanted = false;
    this.dueMs = NEVER;
  }
}
