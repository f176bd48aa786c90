// The receive window of a virtual connection's current stream (RFC 9113 5.2,
// docs/design/mesh-protocol.md). It follows the bandwidth-delay product: it grows by extra credit,
// and shrinks by withheld credit. The connection's window covers all growth, so a stream that
// stalls blocks no other.

import { KERNEL_BYTES } from "#agent/base/net/window-budget.ts";
import { BdpEstimator } from "#agent/protocol/bdp-estimator.ts";
import type { ConnectionWindow } from "./connection-window.ts";

export class StreamWindow {
  readonly #connection: ConnectionWindow;
  /** Ignores a lowered base window, which the peer may not have seen yet. */
  #creditBytes = 0;
  #readWhileLimited = 0;
  /** The size beyond the base window. */
  #growthBytes = 0;
  /** Consumed bytes whose credit has not been returned yet. */
  #consumedBytes = 0;
  /** Created at the first WINDOW_UPDATE, which most streams never need. */
  #estimator: BdpEstimator | undefined;

  constructor(connection: ConnectionWindow) {
    this.#connection = connection;
  }

  /** Starts a new stream. */
  begin(): void {
    this.release();
    this.#creditBytes = this.#connection.initial.stream;
    this.#consumedBytes = 0;
    this.#readWhileLimited = 0;
    this.#estimator = undefined;
    this.#connection.onStreamBegin();
  }

  /** Returns the growth to the connection, once the stream receives and buffers nothing more. */
  release(): void {
    if (this.#growthBytes > 0) this.#connection.resizeStream(-this.#growthBytes);
    this.#growthBytes = 0;
  }

  /** Ends a stream whose buffered bytes are dropped. The peer gets no credit for its growth. */
  discard(bufferedBytes: number): void {
    this.release();
    this.#connection.consumed(bufferedBytes);
  }

  /** Counts a DATA frame. Returns false if it exceeds the peer's credit. */
  take(bytes: number): boolean {
    this.#creditBytes -= bytes;
    return this.#creditBytes >= 0;
  }

  /** Records delivered bytes. */
  consumed(bytes: number): void {
    const hasGrown = this.#growthBytes > 0;
    this.#connection.consumed(bytes, !hasGrown);
    this.#consumedBytes += bytes;
  }

  /**
   * Returns credit once enough is consumed. `id` is 0 if the stream needs no more credit.
   * `expectedBytes` is the content that has not arrived yet, or Infinity.
   */
  sendDueCredit(id: number, expectedBytes: number): void {
    const { baseBytes, initial } = this.#connection;
    const dueBytes = Math.max(
      baseBytes >> 1,
      Math.min(this.#growthBytes >> 3, initial.connection >> 2),
    );
    if (id !== 0 && this.#consumedBytes >= dueBytes) this.#update(id, expectedBytes);
  }

  #update(id: number, expectedBytes: number): void {
    const connection = this.#connection;
    const { deps, initial } = connection;
    const consumed = this.#consumedBytes;
    this.#consumedBytes = 0;
    connection.updateBase();
    // A local peer's long round trip usually shows a busy host, and not a long link.
    const isLimited =
      connection.baseBytes < initial.stream || (deps.budget.isContended && deps.isLocal);
    this.#readWhileLimited = isLimited ? this.#readWhileLimited + consumed : 0;
    const growthMax = isLimited && this.#readWhileLimited <= KERNEL_BYTES ? 0 : Infinity;
    this.#estimator ??= new BdpEstimator(deps.now(), connection.streamEstimateBytes);
    const estimate = this.#estimator.onRead(consumed, deps.now(), connection.rttMs);
    connection.streamEstimateBytes = estimate;
    // Credit beyond the end of the content would stay reserved after the stream.
    const useful = expectedBytes + initial.stream - this.#creditBytes - consumed;
    const wanted = Math.min(estimate - connection.baseBytes - this.#growthBytes, useful, growthMax);
    const change = connection.resizeStream(Math.max(wanted, -consumed, -this.#growthBytes));
    this.#growthBytes += change;
    this.#creditBytes += consumed + change;
    if (consumed + change > 0) deps.sendCredit(id, consumed + change);
  }
}
