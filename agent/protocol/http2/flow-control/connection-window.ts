// The receive window of an HTTP/2 connection (RFC 9113 5.2, ADR 121). It bounds the memory of all
// its streams:
//
//   the peer's credit + buffered bytes <= the initial window + bytes reserved from the budget
//
// The window covers the grown and the stalled streams, and leaves half of its initial size for the
// others. HTTP/2 cannot revoke credit, so a reservation ends only when the peer has used the credit
// or the connection has closed.
import { BdpEstimator } from "../../../base/net/bdp-estimator.ts";
import type { WindowBudget } from "../../../base/net/window-budget.ts";
import type { Windows } from "./window-sizes.ts";

export interface ConnectionWindowDeps {
  readonly budget: WindowBudget;
  now(): number;
  /** Sends WINDOW_UPDATE. `id` 0 is the connection. */
  sendCredit(id: number, bytes: number): void;
}

export class ConnectionWindow {
  readonly initial: Windows;
  readonly deps: ConnectionWindowDeps;
  /** The time from our SETTINGS to their acknowledgement, or 0 until then. */
  rttMs = 0;
  /** The latest estimate of a stream's window, with which the next stream starts. */
  streamEstimateBytes = 0;
  #peer = "";
  #settingsSentMs: number | undefined;
  #isClosed = false;
  #creditBytes: number;
  #bufferedBytes = 0;
  #reservedBytes = 0;
  /** The sum of the streams' windows beyond their initial size. */
  #growthBytes = 0;
  /** Measures the streams that have not grown, because many short ones can fill a link too. */
  #estimator: BdpEstimator | undefined;
  #unmeasuredBytes = 0;
  /** The window is updated after this many more bytes were queued or consumed. */
  #untilUpdateBytes: number;

  constructor(initial: Windows, deps: ConnectionWindowDeps) {
    this.initial = initial;
    this.deps = deps;
    this.#creditBytes = initial.connection;
    this.#untilUpdateBytes = initial.connection / 4;
  }

  /** `peer` names the share of the budget. */
  onSettingsSent(peer: string): void {
    this.#peer = peer;
    this.#settingsSentMs = this.deps.now();
  }

  onSettingsAck(): void {
    if (this.#settingsSentMs !== undefined) this.rttMs = this.deps.now() - this.#settingsSentMs;
    this.#settingsSentMs = undefined;
  }

  /** Counts a DATA frame. Returns false if it exceeds the peer's credit. */
  take(bytes: number): boolean {
    if (bytes > this.#creditBytes) return false;
    this.#creditBytes -= bytes;
    this.#bufferedBytes += bytes;
    return true;
  }

  /** Records received bytes that wait for their reader. */
  queued(bytes: number): void {
    this.#advance(bytes);
  }

  /** Records received bytes that were delivered or discarded. `isMeasured`: see #estimator. */
  consumed(bytes: number, isMeasured = false): void {
    this.#bufferedBytes -= bytes;
    if (isMeasured) this.#unmeasuredBytes += bytes;
    this.#advance(bytes);
  }

  /** Changes the size of a stream's window. Returns the change, which the budget may reduce. */
  resizeStream(bytes: number): number {
    const usedBytes = this.#growthBytes + this.initial.connection / 2;
    const change = bytes < 0 ? bytes : this.#reserve(usedBytes + bytes) - usedBytes;
    this.#growthBytes += change;
    if (change !== 0) this.#update();
    return change;
  }

  /** Bytes that streams still buffer stay reserved until they are consumed. */
  close(): void {
    this.#isClosed = true;
    this.#untilUpdateBytes = 0;
    this.#update();
  }

  #advance(bytes: number): void {
    this.#untilUpdateBytes -= bytes;
    if (this.#untilUpdateBytes <= 0 && bytes > 0) this.#update();
  }

  #update(): void {
    if (this.#isClosed) {
      this.#releaseAbove(this.#bufferedBytes);
      return;
    }
    const credit = this.#reserve(this.#measure()) - this.#creditBytes - this.#bufferedBytes;
    if (credit > 0) {
      this.#creditBytes += credit;
      this.deps.sendCredit(0, credit);
    }
    this.#releaseAbove(this.#creditBytes + this.#bufferedBytes);
    this.#untilUpdateBytes = Math.min(this.#creditBytes, this.initial.connection) >> 2;
  }

  /** Returns the size that the window should have. */
  #measure(): number {
    const nowMs = this.deps.now();
    this.#estimator ??= new BdpEstimator(nowMs);
    const estimate = this.#estimator.onRead(this.#unmeasuredBytes, nowMs, this.rttMs);
    this.#unmeasuredBytes = 0;
    const { connection } = this.initial;
    const covered = Math.max(this.#growthBytes, this.#bufferedBytes);
    return Math.max(connection, covered + Math.max(connection / 2, estimate));
  }

  /** Returns the size, up to `windowBytes`, that the budget allows. */
  #reserve(windowBytes: number): number {
    const missing = windowBytes - this.initial.connection - this.#reservedBytes;
    if (missing > 0) this.#reservedBytes += this.deps.budget.acquire(this.#peer, missing);
    return Math.min(windowBytes, this.initial.connection + this.#reservedBytes);
  }

  #releaseAbove(windowBytes: number): void {
    const excess = this.#reservedBytes - Math.max(0, windowBytes - this.initial.connection);
    if (excess <= 0) return;
    this.#reservedBytes -= excess;
    this.deps.budget.release(this.#peer, excess);
  }
}
