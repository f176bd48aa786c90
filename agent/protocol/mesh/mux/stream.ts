// One stream of a mux session, with credit-based flow control. The data plane uses it like any
// other Stream.
import { concat } from "../../../base/bytes.ts";
import type {
  CloseReason,
  MeshPeer,
  MeshTarget,
  Stream,
  StreamHandler,
} from "../../../base/net/net.ts";
import type { BlockPool, PooledChunk } from "./block-pool.ts";
import { FRAME, type FrameKind, PAYLOAD_BYTES_MAX, WINDOW_BYTES } from "./frame.ts";

/**
 * Buffered pieces are joined at this count, because one-byte pieces would use a hundred times their
 * size.
 */
const PIECES_MAX = 64;

/** The part of a MuxSession (session.ts) that its streams use. */
interface ParentSession {
  readonly retirement: "none" | "asked" | "retired";
  readonly peerExpiry: Stream["peerExpiry"];
  readonly localEnd: string | undefined;
  readonly peerAddress: string;
  readonly peerPort: number;
  readonly peer: MeshPeer | undefined;
  readonly blockPool: BlockPool;
  soon(task: () => void): void;
  send(id: number, bytes: Uint8Array, start: number, end: number): number;
  sendFrame(kind: FrameKind, id: number): void;
  sendCredit(id: number, bytes: number): void;
  wait(stream: MuxStream): void;
  deliverStaged(stream: MuxStream, bytes: Uint8Array, start: number, end: number): void;
  forget(id: number): void;
}

export class MuxStream implements Stream {
  handler: StreamHandler;
  readonly id: number;
  readonly #session: ParentSession;
  #state: "opening" | "open" | "closed";
  #isPaused = false;
  #hasEnded = false;
  #peerEnd: "none" | "announced" | "delivered" = "none";
  /** Received data not yet delivered, at most WINDOW_BYTES. */
  #buffered: PooledChunk[] | undefined;
  /** Bytes that we may send, and bytes that the peer may send. */
  #sendCredit = WINDOW_BYTES;
  #receiveCredit = WINDOW_BYTES;
  /** Delivered bytes whose credit has not been returned yet. */
  #deliveredBytes = 0;
  /** The close reason, reported once the buffered data has been delivered. */
  #pendingClose: CloseReason | undefined;
  isSessionGone = false;
  linkTarget: MeshTarget | undefined;
  isUnprocessed = false;
  isAppReset = false;
  /** Set if the stream is opened by `openHttp2`: the ALPN that it reports instead of the session's. */
  http2Alpn: string | undefined;
  awaitsPong = false;
  #owesPong = false;
  /** True while it is in the session's queue of blocked writers. */
  isWaiting = false;

  constructor(session: ParentSession, id: number, handler: StreamHandler, isOpen: boolean) {
    this.#session = session;
    this.id = id;
    this.handler = handler;
    this.#state = isOpen ? "open" : "opening";
  }

  get isOpen(): boolean {
    return this.#state === "open";
  }
  get isRetiring(): boolean {
    return this.#session.retirement !== "none" || this.isAppReset; // the mark must not apply to a later response
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.#session.peerExpiry;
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
    const { peer } = this.#session;
    return this.http2Alpn === undefined ? peer : peer && { ...peer, alpn: this.http2Alpn };
  }

  // ---- Stream interface, for the owner

  write(bytes: Uint8Array, start: number, end: number): number {
    if (this.#state !== "open" || this.#hasEnded) return 0;
    const allowed = Math.min(end - start, this.#sendCredit);
    const written = this.#session.send(this.id, bytes, start, start + allowed);
    this.#sendCredit -= written;
    if (written < allowed) this.#session.wait(this);
    return written;
  }

  announceLink(): boolean {
    if (this.#state !== "open") return false;
    this.#session.sendFrame(FRAME.link, this.id);
    return true;
  }

  markUnprocessed(): void {
    if (this.#state === "open") this.#session.sendFrame(FRAME.unprocessed, this.id);
  }

  markAppReset(): void {
    if (this.#state === "open") this.#session.sendFrame(FRAME.appReset, this.id);
  }

  resetUnprocessed(): void {
    this.markUnprocessed();
    this.reset();
  }

  ping(): void {
    if (this.#state !== "open" || this.awaitsPong) return;
    this.awaitsPong = true;
    this.#session.sendFrame(FRAME.ping, this.id);
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    if (
      this.#buffered !== undefined ||
      this.#owesPong ||
      this.#peerEnd === "announced" ||
      this.#pendingClose !== undefined
    )
      this.#session.soon(() => this.#deliverBuffered());
  }

  endWrite(): void {
    if (this.#state !== "open" || this.#hasEnded) return;
    this.#hasEnded = true;
    this.#session.sendFrame(FRAME.end, this.id);
  }

  /** Like closing a socket: half-closes, and further data from the peer gets a reset. */
  close(): void {
    if (this.#state === "open" && !this.#hasEnded) this.#session.sendFrame(FRAME.end, this.id);
    this.#leave();
  }

  reset(): void {
    if (this.#state === "open") this.#session.sendFrame(FRAME.reset, this.id);
    this.#leave();
  }

  #leave(): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#releaseBuffered();
    this.#session.forget(this.id);
  }

  // ---- events from the session

  opened(): void {
    if (this.#state !== "opening") return;
    this.#state = "open";
    this.#session.sendFrame(this.http2Alpn === undefined ? FRAME.open : FRAME.openHttp2, this.id);
    this.handler.onOpen(this);
  }

  writable(): void {
    this.isWaiting = false;
    if (this.#state === "open" && this.#sendCredit > 0) this.handler.onWritable(this);
  }

  /** Adds send credit. Returns false if the amount is invalid. */
  credited(bytes: number): boolean {
    const hadNone = this.#sendCredit === 0;
    this.#sendCredit += bytes;
    if (bytes === 0 || this.#sendCredit > WINDOW_BYTES) return false;
    if (hadNone) this.#session.soon(() => this.writable());
    return true;
  }

  /** Returns false if the previous ping has no reply yet. */
  pinged(): boolean {
    if (this.#owesPong) return false;
    this.#owesPong = true;
    if (!this.mustBuffer) this.#sendPong();
    return true;
  }

  #sendPong(): void {
    this.#owesPong = false;
    if (this.#state === "open") this.#session.sendFrame(FRAME.pong, this.id);
  }

  /** Returns false if no ping was sent. */
  ponged(): boolean {
    if (!this.awaitsPong) return false;
    this.awaitsPong = false;
    this.#session.soon(() => this.writable());
    return true;
  }

  /**
   * Called at the start of a data frame. Returns false if it exceeds the credit or follows the
   * peer's end.
   */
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

  /**
   * Joins the last half of the pieces, plus each earlier piece that is no larger than all that
   * follow it. So no byte is copied more than a few times, however small the peer's pieces are.
   */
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

  /** Delivers bytes to the handler. [end, end + EDIT_HEADROOM) may be overwritten. */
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
    if (this.#owesPong) this.#sendPong();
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

  /** Returns false if the peer had already half-closed. */
  peerEnded(): boolean {
    if (this.#peerEnd !== "none") return false;
    this.#peerEnd = "announced";
    this.#reportEnd();
    return true;
  }

  #reportEnd(): void {
    if (this.mustBuffer || this.#state !== "open") return;
    this.#peerEnd = "delivered";
    this.handler.onEnd(this);
  }

  /** Called when the session is lost or the peer resets the stream. */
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
