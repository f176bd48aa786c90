// The receive window of an HTTP/2 connection (RFC 9113 5.2, docs/design/mesh-protocol.md). It
// bounds the memory of all its streams:
//
//   the peer's credit + buffered bytes <= the initial window + reserved bytes + stalled bytes
//
// The window covers the grown and the stalled streams, and leaves half of its initial size for the
// others. HTTP/2 cannot revoke credit, so a reservation ends only when the peer has used the credit
// or the connection has closed.
//
// Stalled bytes wait within their streams' base windows, and count as the budget's backlog. As that
// grows, SETTINGS lower the base window (docs/design/mesh-protocol.md). A peer that ignores them
// runs out of credit here.
import { assert } from "#agent/base/assert.ts";
import { BUFFER_BYTES_MIN, type WindowBudget } from "#agent/base/net/window-budget.ts";
import { BdpEstimator } from "#agent/protocol/bdp-estimator.ts";
import { CHUNK_OVERHEAD } from "#agent/protocol/http2/to-http1.ts";
import type { Windows } from "./window-sizes.ts";

/** A base window rises at most this often, because peers treat frequent SETTINGS as a flood. */
const RAISE_AFTER_MS = 1_000;

export interface ConnectionWindowDeps {
  readonly budget: WindowBudget;
  now(): number;
  /** Sends WINDOW_UPDATE. `id` 0 is the connection. */
  sendCredit(id: number, bytes: number): void;
  readonly streams: { readonly size: number };
  /** True if the peer is a program on this host. */
  readonly isLocal: boolean;
  /** Names the connection's share of the backlog. Called at most once. */
  share(): string;
  /** Sends SETTINGS_INITIAL_WINDOW_SIZE. */
  sendBaseWindow(bytes: number): void;
}

export class ConnectionWindow {
  readonly initial: Windows;
  readonly deps: ConnectionWindowDeps;
  /** The time from our SETTINGS to their acknowledgement, or 0 until then. */
  rttMs = 0;
  /** The latest estimate of a stream's window, with which the next stream starts. */
  streamEstimateBytes = 0;
  /** The window of a stream that has not grown. */
  baseBytes: number;
  #baseChangedMs = 0;
  #stalledBytes = 0;
  /** The part of #stalledBytes that may have arrived under an earlier base window. */
  #earlierBytes = 0;
  #backlogBytes = 0;
  #shareName: string | undefined;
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
    this.baseBytes = initial.stream;
    this.#creditBytes = initial.connection;
    this.#untilUpdateBytes = initial.connection / 4;
  }

  /** `peer` names the share of the budget. */
  onSettingsSent(peer: string): void {
    this.#peer = peer;
    this.#settingsSentMs = this.deps.now();
    this.updateBase();
  }

  /** Adapts the base window to the backlog. Call it before the peer gets more credit. */
  updateBase(): void {
    const { budget } = this.deps;
    const { bufferBytesMax } = budget;
    const { stream } = this.initial;
    const isLimited = bufferBytesMax < stream && budget.isBacklogged(this.#share);
    // A whole window fits one buffer, also with its HTTP/1.1 framing.
    const bytes = isLimited ? bufferBytesMax - CHUNK_OVERHEAD : stream;
    if (bytes === this.baseBytes || this.#isClosed) return;
    const nowMs = this.deps.now();
    if (bytes > this.baseBytes && nowMs - this.#baseChangedMs < RAISE_AFTER_MS) return;
    this.#earlierBytes = this.#stalledBytes;
    this.#baseChangedMs = nowMs;
    this.baseBytes = bytes;
    this.deps.sendBaseWindow(bytes);
  }

  get #share(): string {
    this.#shareName ??= this.deps.share();
    return this.#shareName;
  }

  onSettingsAck(): void {
    if (this.#settingsSentMs !== undefined) this.rttMs = this.deps.now() - this.#settingsSentMs;
    this.#settingsSentMs = undefined;
  }

  /** Stalled streams may have used all credit before the base window fell. A new one adds its own. */
  onStreamBegin(): void {
    if (this.#creditBytes === 0) this.#update();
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
    this.#countBacklog();
    this.#advance(bytes);
  }

  /** Records received bytes that were delivered or discarded. `isMeasured`: see #estimator. */
  consumed(bytes: number, isMeasured = false): void {
    assert(bytes <= this.#bufferedBytes, "only received bytes are consumed, each once");
    this.#bufferedBytes -= bytes;
    if (this.#backlogBytes > 0) this.#countBacklog();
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

  /** Bytes that streams still buffer stay in the budget until they are consumed. */
  close(): void {
    this.#isClosed = true;
    this.#untilUpdateBytes = 0;
    this.#update();
  }

  #advance(bytes: number): void {
    this.#untilUpdateBytes -= bytes;
    if (this.#untilUpdateBytes <= 0 && bytes > 0) this.#update();
  }

  /** The streams' growth is reserved already. */
  #countBacklog(): void {
    const coveredBytes = this.#growthBytes + this.deps.streams.size * BUFFER_BYTES_MIN;
    const change = Math.max(0, this.#bufferedBytes - coveredBytes) - this.#backlogBytes;
    if (change === 0) return;
    this.#backlogBytes += change;
    this.deps.budget.addBacklog(change, this.#share);
  }

  #countStalled(): void {
    const bytesMax = this.#earlierBytes + this.deps.streams.size * this.baseBytes;
    this.#stalledBytes = Math.min(Math.max(0, this.#bufferedBytes - this.#growthBytes), bytesMax);
    this.#earlierBytes = Math.min(this.#earlierBytes, this.#bufferedBytes);
  }

  #update(): void {
    this.#countBacklog();
    if (this.#isClosed) {
      this.#releaseAbove(this.#bufferedBytes - this.#backlogBytes);
      return;
    }
    this.#countStalled();
    this.updateBase();
    const heldBytes = this.#bufferedBytes - this.#stalledBytes;
    const credit = this.#reserve(this.#measure(heldBytes)) - this.#creditBytes - heldBytes;
    if (credit > 0) {
      this.#creditBytes += credit;
      this.deps.sendCredit(0, credit);
    }
    this.#releaseAbove(this.#creditBytes + heldBytes);
    this.#untilUpdateBytes = Math.min(this.#creditBytes, this.initial.connection) >> 2;
  }

  /** Returns the size that the window should have. `heldBytes` are buffered and not stalled. */
  #measure(heldBytes: number): number {
    const nowMs = this.deps.now();
    this.#estimator ??= new BdpEstimator(nowMs);
    const estimate = this.#estimator.onRead(this.#unmeasuredBytes, nowMs, this.rttMs);
    this.#unmeasuredBytes = 0;
    const { connection } = this.initial;
    const covered = Math.max(this.#growthBytes, heldBytes);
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
