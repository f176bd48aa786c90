// Delivers a virtual connection's input (virtual-connection.ts) to its handler as HTTP/1.1, each
// piece followed by EDIT_HEADROOM spare bytes. Pieces are queued while the handler is paused. Flow
// control credit is returned once bytes are delivered or discarded. A tunnel's data and end of
// stream are queued until the tunnel is open.
import type { CloseReason, Stream } from "#agent/base/net/net.ts";
import { type ChunkKind, ChunkQueue } from "./chunk-queue.ts";
import type { ConnectionWindow } from "./flow-control/connection-window.ts";
import { StreamWindow } from "./flow-control/stream-window.ts";
import { copy } from "./hpack/copy.ts";
import type { Http2Deps } from "./thread-state.ts";
import { CHUNK_END, CHUNK_OVERHEAD, writeChunkSize } from "./to-http1.ts";

/** The part of a VirtualConnection that its receive buffer uses. */
interface ReceivingStream extends Stream {
  readonly streamId: number;
  readonly tunnel: "none" | "requested" | "open";
  readonly hasReceived: boolean;
  readonly expectedBytes: number;
  die(reason: CloseReason): void;
}

/** The part of an Http2Connection (connection.ts) that a receive buffer uses. */
export interface ReceivingConnection {
  readonly deps: Http2Deps;
  readonly receiveWindow: ConnectionWindow;
  readonly pieceBytesMax: number;
  soon(task: () => void): void;
  onIdle(vconn: ReceivingStream): void;
}

export class ReceiveBuffer {
  readonly #vconn: ReceivingStream;
  readonly #wire: ReceivingConnection;
  readonly window: StreamWindow;
  #isPaused = false;
  /**
   * Usually undefined, because checking an empty queue would cost each stream an extra memory
   * access.
   */
  #queue: ChunkQueue | undefined;
  /** Data for a tunnel that is not open yet. */
  #early: ChunkQueue | undefined;
  /** True if the peer has half-closed a tunnel and the handler has not been notified yet. */
  #isEndDue = false;
  #pendingClose: CloseReason | undefined;

  constructor(vconn: ReceivingStream, wire: ReceivingConnection) {
    this.#vconn = vconn;
    this.#wire = wire;
    this.window = new StreamWindow(wire.receiveWindow);
  }

  get isEmpty(): boolean {
    return this.#queue === undefined || this.#queue.isEmpty;
  }

  /** Releases the window if the stream has ended and its data is delivered. */
  settle(): void {
    if (this.isEmpty && this.#receivingId === 0) this.window.release();
  }

  /** The current stream, or 0 if the peer sends no more on it. */
  get #receivingId(): number {
    return this.#vconn.hasReceived ? 0 : this.#vconn.streamId;
  }

  /** Discards the queued data. */
  forget(): void {
    this.#isEndDue = false;
    this.window.discard((this.#queue?.clear() ?? 0) + (this.#early?.clear() ?? 0));
    this.#queue = undefined;
    this.#early = undefined;
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.sendDueCredit();
    this.#scheduleDelivery();
  }

  #scheduleDelivery(): void {
    if (!this.isEmpty || this.#isEndDue) this.#wire.soon(() => this.#deliverQueued());
  }

  get #mustQueue(): boolean {
    return this.#isPaused || !this.isEmpty;
  }

  /** Called when the tunnel opens. Its early data is delivered after the current event. */
  onTunnelOpen(): void {
    for (const { bytes, end, kind } of this.#early?.takeAll() ?? [])
      this.#enqueue(bytes, 0, end, kind);
    this.#early = undefined;
    this.#scheduleDelivery();
  }

  /** Called when the peer half-closes a tunnel. */
  end(): void {
    const vconn = this.#vconn;
    if (vconn.tunnel === "requested" || this.#mustQueue) this.#isEndDue = true;
    else if (vconn.isOpen) vconn.handler.onEnd(vconn);
  }

  /**
   * Defers the close until the queued data and an open tunnel's end are delivered. Returns false if
   * nothing is queued, so the caller closes now.
   */
  deferClose(reason: CloseReason): boolean {
    if (this.isEmpty && !(this.#isEndDue && this.#vconn.tunnel === "open")) return false;
    this.#pendingClose = reason;
    return true;
  }

  /**
   * Like deliver(), but copies the bytes first. The handler may overwrite what follows them, and
   * that memory is in use.
   */
  deliverCopy(bytes: Uint8Array, start: number, end: number, kind: ChunkKind): void {
    for (let at = start; at < end && !this.#withhold(bytes, at, end, kind); ) {
      const until = Math.min(end, at + this.#chunkBytesMax);
      this.#deliverStaged(bytes, at, until, kind);
      at = until;
    }
  }

  /**
   * Delivers, queues or discards bytes. They must be followed by EDIT_HEADROOM spare bytes, and are not
   * referenced afterwards.
   */
  deliver(bytes: Uint8Array, start: number, end: number, kind: "text" | "content"): void {
    if (this.#withhold(bytes, start, end, kind)) return;
    if (kind === "content") this.window.consumed(end - start);
    this.#vconn.handler.onData(this.#vconn, bytes, start, end);
    if (kind === "content") this.sendDueCredit();
  }

  /** Queues or discards bytes that the handler cannot take now. Returns false if it can. */
  #withhold(bytes: Uint8Array, start: number, end: number, kind: ChunkKind): boolean {
    const content = kind === "text" ? 0 : end - start;
    if (!this.#vconn.isOpen) {
      this.#wire.receiveWindow.consumed(content);
      return true;
    }
    if (this.#vconn.tunnel === "requested" && content > 0) {
      this.#early ??= new ChunkQueue(this.#chunkBytesMax, this.#wire.deps.frameBuffers);
      this.#early.add(bytes, start, end, kind);
    } else if (this.#mustQueue) this.#enqueue(bytes, start, end, kind);
    else return false;
    this.#wire.receiveWindow.queued(content);
    return true;
  }

  get #chunkBytesMax(): number {
    return this.#wire.pieceBytesMax - CHUNK_OVERHEAD;
  }

  #enqueue(bytes: Uint8Array, start: number, end: number, kind: ChunkKind): void {
    this.#queue ??= new ChunkQueue(this.#chunkBytesMax, this.#wire.deps.frameBuffers);
    this.#queue.add(bytes, start, end, kind);
  }

  #deliverStaged(bytes: Uint8Array, start: number, end: number, kind: ChunkKind): void {
    const { bytes: stage, start: from } = this.#wire.deps.stage;
    let to = kind === "chunked" ? writeChunkSize(stage, from, end - start) : from;
    copy(bytes, start, end, stage, to);
    to += end - start;
    if (kind === "chunked") {
      copy(CHUNK_END, 0, CHUNK_END.length, stage, to);
      to += CHUNK_END.length;
    }
    if (kind !== "text") this.window.consumed(end - start);
    this.#vconn.handler.onData(this.#vconn, stage, from, to);
    if (kind !== "text") this.sendDueCredit();
  }

  /** Delivers the queue until the handler pauses. */
  #deliverQueued(): void {
    const vconn = this.#vconn;
    if (this.#isPaused || (this.isEmpty && !this.#isEndDue)) return;
    while (!this.#isPaused && vconn.isOpen) {
      const chunk = this.#queue?.shift();
      if (chunk === undefined) break;
      this.#deliverStaged(chunk.bytes, 0, chunk.end, chunk.kind);
      this.#wire.deps.frameBuffers.give(chunk.bytes);
    }
    this.settle();
    if (!this.isEmpty || !vconn.isOpen) return;
    this.#queue = undefined;
    if (this.#isEndDue && vconn.tunnel === "open") {
      if (this.#isPaused) return;
      this.#isEndDue = false;
      vconn.handler.onEnd(vconn);
    }
    if (this.#pendingClose !== undefined) vconn.die(this.#pendingClose);
    else if (vconn.streamId === 0) this.#wire.onIdle(vconn);
  }

  /** A paused handler still holds the last bytes, so their credit waits until it resumes. */
  sendDueCredit(): void {
    if (!this.#isPaused) this.window.sendDueCredit(this.#receivingId, this.#vconn.expectedBytes);
  }

  /** Returns flow control credit for this many bytes. */
  consumed(bytes: number): void {
    if (bytes === 0) return;
    this.window.consumed(bytes);
    this.sendDueCredit();
  }
}
