// What a lane (virtual-connection.ts) shows its handler: what the peer said, as HTTP/1.1, each piece with EDIT_ROOM behind it. While the handler is paused
// pieces are held, in order, and counted as the peer's windows count them: what is shown, or nobody's, is given back as credit. What comes for
// a tunnel is held, with its end, until the tunnel stands.
import type { CloseReason } from "../../base/net/net.ts";
import { ChunkQueue } from "./chunk-queue.ts";
import type { Http2Connection } from "./connection.ts";
import { copy } from "./hpack/copy.ts";
import { CHUNK_END, CHUNK_OVERHEAD, writeChunkSize } from "./to-http1.ts";
import type { VirtualConnection } from "./virtual-connection.ts";

export class ReceiveBuffer {
  readonly #vconn: VirtualConnection;
  readonly #wire: Http2Connection;
  /** What the peer may still send on the stream at hand. */
  #window = 0;
  /** Shown, and not yet given back to the peer. */
  #delivered = 0;
  #isPaused = false;
  /** Undefined for most: to ask an empty one would cost each stream a look at memory that nobody else needs. */
  #queue: ChunkQueue | undefined;
  /** Came for a tunnel that does not stand yet. */
  #early: ChunkQueue | undefined;
  /** The peer ended its direction of a tunnel, and the handler does not know yet. */
  #isEndDue = false;
  #pendingClose: CloseReason | undefined;

  constructor(vconn: VirtualConnection, wire: Http2Connection) {
    this.#vconn = vconn;
    this.#wire = wire;
  }

  get isEmpty(): boolean {
    return this.#queue === undefined || this.#queue.isEmpty;
  }

  /** A stream begins. */
  begin(): void {
    this.#window = this.#wire.windows.stream;
    this.#delivered = 0;
  }

  /** Nobody will be shown what is held. */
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

  /** The tunnel stands: what was said in it is shown behind this turn of its owner's. */
  onTunnelOpen(): void {
    for (const { bytes, end, content } of this.#early?.takeAll() ?? [])
      this.#enqueue(bytes, 0, end, content);
    this.#early = undefined;
    this.#scheduleDelivery();
  }

  /** The peer said all that it says in a tunnel. */
  end(): void {
    const vconn = this.#vconn;
    if (vconn.tunnel === "asked" || this.#mustQueue) this.#isEndDue = true;
    else if (vconn.isOpen) vconn.handler.onEnd(vconn);
  }

  /** A frame of so many bytes came. False: more than its window. */
  takeWindow(length: number): boolean {
    this.#window -= length;
    return this.#window >= 0;
  }

  /** The lane dies, once what is held is shown; false: nothing is held, it dies now. */
  deferClose(reason: CloseReason): boolean {
    if (this.isEmpty) return false;
    this.#pendingClose = reason;
    return true;
  }

  /** As chunks. */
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

  /** Bytes behind which lies what is not the handler's. */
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

  /** Bytes with EDIT_ROOM behind them, which are not kept: shown, held, or nobody's any more. `content`: so much of them counts. */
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

  /** Whoever pauses again in the middle has the rest held again. */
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

  /** The peer may send so much more. */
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
