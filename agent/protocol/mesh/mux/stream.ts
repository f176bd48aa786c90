// One of a carrier's streams: to the data path a stream like any other.
import { concat } from "../../../base/bytes.ts";
import type {
  CloseReason,
  MeshPeer,
  MeshTarget,
  Stream,
  StreamHandler,
} from "../../../base/net/net.ts";
import type { PooledChunk } from "./block-pool.ts";
import { PAYLOAD_BYTES_MAX, WINDOW_BYTES } from "./frame.ts";
import type { MuxSession } from "./session.ts";

/** Held pieces before they are joined: a byte each would weigh a hundred times as much. */
const PIECES_MAX = 64;

export class MuxStream implements Stream {
  handler: StreamHandler;
  readonly id: number;
  readonly #session: MuxSession;
  #state: "opening" | "open" | "closed";
  #isPaused = false;
  #hasEnded = false;
  #peerEnd: "none" | "announced" | "told" = "none";
  /** Received and not shown: at most WINDOW_BYTES. */
  #buffered: PooledChunk[] | undefined;
  /** What we may send, and what the peer may. */
  #sendCredit = WINDOW_BYTES;
  #receiveCredit = WINDOW_BYTES;
  /** Shown, and not yet given back as credit. */
  #deliveredBytes = 0;
  /** Its carrier is gone: told once what was received has been shown. */
  #pendingClose: CloseReason | undefined;
  isSessionGone = false;
  linkTarget: MeshTarget | undefined;
  /** In the carrier's queue of those who wait to write. */
  isWaiting = false;

  constructor(session: MuxSession, id: number, handler: StreamHandler, isOpen: boolean) {
    this.#session = session;
    this.id = id;
    this.handler = handler;
    this.#state = isOpen ? "open" : "opening";
  }

  get isOpen(): boolean {
    return this.#state === "open";
  }
  get isRetiring(): boolean {
    return this.#session.retirement !== "none";
  }
  get localEnd(): string | undefined {
    return this.#session.localEnd;
  }
  get peerAddress(): string {
    return this.#session.peerAddress;
  }
  get peerPort(): number {
    return this.#session.peerPort;
  }
  get mesh(): MeshPeer | undefined {
    return this.#session.peer;
  }

  // ---- what the owner does

  write(bytes: Uint8Array, start: number, end: number): number {
    if (this.#state !== "open" || this.#hasEnded) return 0;
    const allowed = Math.min(end - start, this.#sendCredit);
    const written = this.#session.send(this.id, bytes, start, start + allowed);
    this.#sendCredit -= written;
    if (written < allowed) this.#session.wait(this);
    return written;
  }

  announceLink(): boolean {
    return this.#state === "open" && this.#session.sendLink(this.id);
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    if (
      this.#buffered !== undefined ||
      this.#peerEnd === "announced" ||
      this.#pendingClose !== undefined
    )
      this.#session.soon(() => this.#deliverBuffered());
  }

  endWrite(): void {
    if (this.#state !== "open" || this.#hasEnded) return;
    this.#hasEnded = true;
    this.#session.sendEnd(this.id);
  }

  /** As a socket's close: our direction ends, and what the peer still sends is answered by a reset. */
  close(): void {
    if (this.#state === "open" && !this.#hasEnded) this.#session.sendEnd(this.id);
    this.#leave();
  }

  reset(): void {
    if (this.#state === "open") this.#session.sendReset(this.id);
    this.#leave();
  }

  #leave(): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#releaseBuffered();
    this.#session.forget(this.id);
  }

  // ---- what the carrier tells

  opened(): void {
    if (this.#state !== "opening") return;
    this.#state = "open";
    this.#session.sendOpen(this.id);
    this.handler.onOpen(this);
  }

  writable(): void {
    this.isWaiting = false;
    if (this.#state === "open" && this.#sendCredit > 0) this.handler.onWritable(this);
  }

  /** False: more than there can be. */
  credited(bytes: number): boolean {
    const hadNone = this.#sendCredit === 0;
    this.#sendCredit += bytes;
    if (bytes === 0 || this.#sendCredit > WINDOW_BYTES) return false;
    if (hadNone) this.#session.soon(() => this.writable());
    return true;
  }

  /** A frame of so many bytes begins. False: the peer may not send that. */
  announced(bytes: number): boolean {
    this.#receiveCredit -= bytes;
    return this.#receiveCredit >= 0 && this.#peerEnd === "none";
  }

  get mustBuffer(): boolean {
    return this.#isPaused || this.#buffered !== undefined;
  }

  buffer(bytes: Uint8Array, start: number, end: number): void {
    this.#buffered ??= [];
    if (this.#buffered.length === PIECES_MAX) this.#join(this.#buffered);
    this.#buffered.push(this.#session.blockPool.copy(bytes, start, end));
  }

  /** Joins the last half, and before it what is no larger than all that follows: so no byte is copied more than a few times, however small
   *  the pieces are that a peer sends. */
  #join(buffered: PooledChunk[]): void {
    let from = buffered.length;
    let length = 0;
    for (const { start, end } of buffered.toReversed()) {
      if (from <= PIECES_MAX / 2 && end - start > length) break;
      length += end - start;
      from--;
    }
    const joined = buffered.splice(from);
    const bytes = concat(joined.map((piece) => piece.bytes.subarray(piece.start, piece.end)));
    this.#giveBack(joined);
    buffered.push({ bytes, start: 0, end: bytes.length });
  }

  #releaseBuffered(): void {
    if (this.#buffered !== undefined) this.#giveBack(this.#buffered);
    this.#buffered = undefined;
  }

  #giveBack(pieces: readonly PooledChunk[]): void {
    for (const piece of pieces) this.#session.blockPool.give(piece);
  }

  /** [end, end + EDIT_ROOM) may be overwritten. */
  deliver(bytes: Uint8Array, start: number, end: number): void {
    this.#deliveredBytes += end - start;
    this.handler.onData(this, bytes, start, end);
    this.#giveCredit();
  }

  #deliverBuffered(): void {
    while (this.#buffered !== undefined && !this.#isPaused && this.#state === "open") {
      const piece = this.#buffered[0] as PooledChunk;
      const { start } = piece;
      piece.start = Math.min(piece.end, start + PAYLOAD_BYTES_MAX);
      if (piece.start === piece.end) this.#dropFirst(this.#buffered);
      this.#session.deliverStaged(this, piece.bytes, start, piece.start);
      if (piece.start === piece.end) this.#session.blockPool.give(piece);
    }
    if (this.mustBuffer) return;
    if (this.#peerEnd === "announced") this.#reportEnd();
    if (this.#pendingClose !== undefined) this.#die(this.#pendingClose);
  }

  #dropFirst(buffered: PooledChunk[]): void {
    buffered.shift();
    if (buffered.length === 0) this.#buffered = undefined;
  }

  #giveCredit(): void {
    if (this.#deliveredBytes < WINDOW_BYTES / 2 || this.#state !== "open") return;
    this.#receiveCredit += this.#deliveredBytes;
    this.#session.sendCredit(this.id, this.#deliveredBytes);
    this.#deliveredBytes = 0;
  }

  /** False: it had ended before. */
  peerEnded(): boolean {
    if (this.#peerEnd !== "none") return false;
    this.#peerEnd = "announced";
    this.#reportEnd();
    return true;
  }

  #reportEnd(): void {
    if (this.mustBuffer || this.#state !== "open") return;
    this.#peerEnd = "told";
    this.handler.onEnd(this);
  }

  /** Its carrier is gone, or the peer reset it. */
  died(reason: CloseReason): void {
    if (this.#state === "open" && this.#buffered !== undefined) this.#pendingClose = reason;
    else this.#die(reason);
  }

  #die(reason: CloseReason): void {
    if (this.#state === "closed") return;
    const wasOpen = this.#state === "open";
    this.#leave();
    const code = "code" in reason ? reason.code : "ECONNRESET";
    this.handler.onClose(this, { is: wasOpen ? "failed" : "connect_failed", code });
  }
}
