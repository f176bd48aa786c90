// Delivers a virtual connection's input (virtual-connection.ts) to its handler as HTTP/1.1, each
// piece followed by EDIT_HEADROOM spare bytes. Pieces are queued while the handler is paused. Flow
// control credit is returned once bytes are delivered or discarded. A tunnel's data and end of
// stream are queued until the tunnel is open.
import type { CloseReason, Stream } from "../../base/net/net.ts";
import { ChunkQueue } from "./chunk-queue.ts";
import type { Windows } from "./frames/window-sizes.ts";
import { copy } from "./hpack/copy.ts";
import type { Http2Deps } from "./thread-state.ts";
import { CHUNK_END, CHUNK_OVERHEAD, writeChunkSize } from "./to-http1.ts";

/** The part of a VirtualConnection that its receive buffer uses. */
interface ReceivingStream extends Stream {
  readonly streamId: number;
  readonly tunnel: "none" | "asked" | "open";
  readonly hasReceived: boolean;
  die(reason: CloseReason): void;
}

/** The part of an Http2Connection (connection.ts) that a receive buffer uses. */
export interface ReceivingConnection {
  readonly deps: Http2Deps;
  readonly windows: Windows;
  readonly pieceBytesMax: number;
  soon(task: () => void): void;
  consumed(bytes: number): void;
  sendCredit(id: number, bytes: number): void;
  onIdle(vconn: ReceivingStream): void;
}

export class ReceiveBuffer {
  readonly #vconn: ReceivingStream;
  readonly #wire: ReceivingConnection;
  /** The receive window of the current stream. */
  #window = 0;
  /** Delivered bytes whose credit has not been returned yet. */
  #delivered = 0;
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
  }

  get isEmpty(): boolean {
    return this.#queue === undefined || this.#queue.isEmpty;
  }

  /** Starts a new stream. */
  begin(): void {
    this.#window = this.#wire.windows.stream;
    this.#delivered = 0;
  }

  /** Discards the queued data. */
  forget(): void {
    this.#isEndDue = false;
    this.#wire.consumed((this.#queue?.clear() ?? 0) + (this.#early?.clear() ?? 0));
    this.#queue = undefined;
    this.#early = undefined;
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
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
    for (const { bytes, end, content } of this.#early?.takeAll() ?? [])
      this.#enqueue(bytes, 0, end, content);
    this.#early = undefined;
    this.#scheduleDelivery();
  }

  /** Called when the peer half-closes a tunnel. */
  end(): void {
    const vconn = this.#vconn;
    if (vconn.tunnel === "asked" || this.#mustQueue) this.#isEndDue = true;
    else if (vconn.isOpen) vconn.handler.onEnd(vconn);
  }

  /** Counts a frame against the window. Returns false if it exceeds it. */
  takeWindow(length: number): boolean {
    this.#window -= length;
    return this.#window >= 0;
  }

  /**
   * Defers the close until the queued data is delivered. Returns false if nothing is queued, so the
   * caller closes now.
   */
  deferClose(reason: CloseReason): boolean {
    if (this.isEmpty) return false;
    this.#pendingClose = reason;
    return true;
  }

  /** Delivers content with chunked framing. */
  deliverChunked(bytes: Uint8Array, start: number, end: number): void {
    const { bytes: stage, start: from } = this.#wire.deps.stage;
    const most = this.#wire.pieceBytesMax - CHUNK_OVERHEAD;
    for (let at = start; at < end; ) {
      const until = Math.min(end, at + most);
      const to = writeChunkSize(stage, from, until - at);
      copy(bytes, at, until, stage, to);
      copy(CHUNK_END, 0, CHUNK_END.length, stage, to + until - at);
      this.deliver(stage, from, to + until - at + CHUNK_END.length, until - at);
      at = until;
    }
  }

  /**
   * Copies the bytes first, because the handler may overwrite what follows them, and that memory is
   * in use.
   */
  deliverCopy(bytes: Uint8Array, start: number, end: number, content: number): void {
    const { bytes: stage, start: from } = this.#wire.deps.stage;
    let left = content;
    for (let at = start; at < end; ) {
      const until = Math.min(end, at + this.#wire.pieceBytesMax);
      const counted = until === end ? left : Math.min(left, until - at);
      copy(bytes, at, until, stage, from);
      this.deliver(stage, from, from + until - at, counted);
      left -= counted;
      at = until;
    }
  }

  /**
   * Delivers, queues or discards bytes. They must be followed by EDIT_HEADROOM spare bytes, and are not
   * referenced afterwards. `content` is how many count for flow control.
   */
  deliver(bytes: Uint8Array, start: number, end: number, content: number): void {
    const vconn = this.#vconn;
    if (!vconn.isOpen) this.#wire.consumed(content);
    else if (vconn.tunnel === "asked" && content > 0) {
      this.#early ??= new ChunkQueue();
      this.#early.add(bytes, start, end, content);
    } else if (this.#mustQueue) this.#enqueue(bytes, start, end, content);
    else {
      this.consumed(content);
      vconn.handler.onData(vconn, bytes, start, end);
    }
  }

  #enqueue(bytes: Uint8Array, start: number, end: number, content: number): void {
    this.#queue ??= new ChunkQueue();
    this.#queue.add(bytes, start, end, content);
  }

  /** Delivers the queue. If the handler pauses midway, the rest is queued again. */
  #deliverQueued(): void {
    const vconn = this.#vconn;
    if (this.#isPaused || !vconn.isOpen) return;
    for (const { bytes, end, content } of this.#queue?.takeAll() ?? [])
      this.deliverCopy(bytes, 0, end, content);
    if (!this.isEmpty || !vconn.isOpen) return;
    if (this.#isEndDue && vconn.tunnel === "open") {
      this.#isEndDue = false;
      vconn.handler.onEnd(vconn);
    }
    if (this.#pendingClose !== undefined) vconn.die(this.#pendingClose);
    else if (vconn.streamId === 0) this.#wire.onIdle(vconn);
  }

  /** Returns flow control credit for this many bytes. */
  consumed(bytes: number): void {
    if (bytes === 0) return;
    this.#wire.consumed(bytes);
    this.#delivered += bytes;
    const vconn = this.#vconn;
    if (vconn.streamId === 0 || vconn.hasReceived) return;
    if (this.#delivered < this.#wire.windows.stream / 2) return;
    this.#wire.sendCredit(vconn.streamId, this.#delivered);
    this.#window += this.#delivered;
    this.#delivered = 0;
  }
}
