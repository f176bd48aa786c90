// Sends snapshots to one data thread in chunks. A thread processes all queued messages at once, so
// the next chunk is sent only after the previous one is acknowledged. The thread serves traffic in
// between.

import { type SnapshotPiece, splitSnapshot } from "#agent/policy/lookup/snapshot-chunks.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

export class SnapshotFeed {
  readonly #send: (piece: SnapshotPiece) => void;
  #left: Iterator<SnapshotPiece> | undefined;
  #isUnderWay = false;

  constructor(send: (piece: SnapshotPiece) => void) {
    this.#send = send;
  }

  /**
   * Abandons any older snapshot still in transit. The first chunk of this one makes the thread
   * discard it.
   */
  offer(snapshot: Snapshot): void {
    const parts = snapshot.parts && {
      parts: { ...snapshot.parts, hostSlots: undefined, readiness: undefined },
    };
    this.#left = splitSnapshot({ ...snapshot, ...parts });
    if (!this.#isUnderWay) this.#sendNext();
  }

  /** Call when the thread acknowledges a chunk. */
  onChunkAck(): void {
    this.#isUnderWay = false;
    this.#sendNext();
  }

  #sendNext(): void {
    const next = this.#left?.next();
    if (next === undefined || next.done === true) return;
    this.#isUnderWay = true;
    this.#send(next.value);
  }
}
