// An opaque connection to or from another agent, protected against truncation. Anyone on the path
// can forge a TCP FIN, and the runtime does not distinguish it from TLS's close_notify. So a
// connection that ends without the end frame is reported as reset.
//
//   opening -> open -> closed
//                 \-> leaving -> closed     closed by its owner before the end frame could be sent
//        \-> passed on                      replaced by the raw connection (older peer) or by a resumable stream (newer peer)
import { assert } from "../../../base/assert.ts";
import type { Timer, Timers } from "../../../base/clock.ts";
import type {
  CloseReason,
  MeshPeer,
  MeshTarget,
  Stream,
  StreamHandler,
} from "../../../base/net/net.ts";
import { OpaqueFrameReader, OpaqueFrameWriter } from "./data-frame.ts";

/** How long a closed stream waits for a peer that does not read, to send its end frame. */
const LEAVE_MS = 5_000;

export interface OpaqueStreamDeps {
  readonly timers: Timers;
  /** The ALPN that the stream reports for its content. */
  readonly alpn: string;
  /**
   * The ALPN of the framed protocol. A peer that negotiates another one uses another protocol
   * version.
   */
  readonly framedAlpn: string;
  soon(task: () => void): void;
  stage(): Uint8Array;
  /** Called if the connection ended without the peer's end frame. */
  onCut(): void;
  onOldPeer(): void;
  /**
   * Wraps the connection in a resumable stream. Returns undefined if the peer does not support
   * that.
   */
  makeResumable(inner: Stream, target: MeshTarget | undefined): Stream | undefined;
  /** Called when the owner has closed the stream but the end frame is still unsent. */
  onLeaving(stream: OpaqueStream): void;
  onLeft(stream: OpaqueStream): void;
}

export class OpaqueStream implements Stream, StreamHandler {
  handler: StreamHandler;
  readonly #deps: OpaqueStreamDeps;
  readonly #reader = new OpaqueFrameReader();
  readonly #writer = new OpaqueFrameWriter();
  #inner: Stream | undefined;
  #peer: MeshPeer | undefined;
  #target: MeshTarget | undefined;
  #state: "opening" | "open" | "leaving" | "passed_on" | "closed" = "opening";
  #isPaused = false;
  #peerEnd: "none" | "held" | "told" = "none";
  #ownEnd: "none" | "due" | "sent" = "none";
  /** The close reason, reported after the end that preceded it. */
  #pendingClose: CloseReason | undefined;
  #leaveTimer: Timer | undefined;

  constructor(deps: OpaqueStreamDeps, handler: StreamHandler) {
    this.#deps = deps;
    this.handler = handler;
  }

  /** Sets the dialled connection. The handler later gets onOpen or onClose(connect_failed). */
  connecting(inner: Stream, target: MeshTarget): void {
    this.#inner = inner;
    this.#target = target;
  }

  /** Sets an accepted connection. */
  accepted(inner: Stream): void {
    this.#begin(inner);
    inner.handler = this;
  }

  #begin(inner: Stream): void {
    this.#inner = inner;
    this.#peer = inner.mesh && { ...inner.mesh, alpn: this.#deps.alpn };
    this.#state = "open";
  }

  get isOpen(): boolean {
    return this.#state === "open";
  }
  get localEnd(): string | undefined {
    return this.#inner?.localEnd;
  }
  get peerAddress(): string {
    return this.#inner?.peerAddress ?? "";
  }
  get peerPort(): number {
    return this.#inner?.peerPort ?? 0;
  }
  get mesh(): MeshPeer | undefined {
    return this.#peer;
  }

  // ---- Stream interface, for the owner

  write(bytes: Uint8Array, start: number, end: number): number {
    const inner = this.#inner;
    if (this.#state !== "open" || this.#ownEnd !== "none" || inner === undefined) return 0;
    return this.#writer.write(inner, bytes, start, end, this.#deps.stage);
  }

  pause(): void {
    this.#isPaused = true;
    this.#inner?.pause();
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#inner?.resume();
    if (this.#peerEnd === "held") this.#deps.soon(() => this.#reportEnd());
  }

  endWrite(): void {
    if (this.#state !== "open" || this.#ownEnd !== "none") return;
    this.#ownEnd = "due";
    this.#sendEnd();
    if (this.#hasBothEnds) this.#deps.soon(() => this.#closeInOrder());
  }

  close(): void {
    // A partly written frame cannot be omitted, so a graceful close is impossible.
    if (this.#state !== "open" || this.#writer.isInFrame) {
      this.reset();
      return;
    }
    if (this.#ownEnd === "none") this.#ownEnd = "due";
    if (this.#ownEnd === "due") this.#sendEnd();
    if (this.#ownEnd === "due") this.#leave();
    else {
      this.#state = "closed";
      this.#inner?.close();
    }
  }

  reset(): void {
    if (this.#state === "closed" || this.#state === "leaving") return;
    this.#state = "closed";
    this.#inner?.reset();
  }

  #leave(): void {
    this.#state = "leaving";
    this.#deps.onLeaving(this);
    this.#leaveTimer = this.#deps.timers.after(LEAVE_MS, () => {
      this.#inner?.reset();
      this.#left();
    });
  }

  #left(): void {
    this.#state = "closed";
    this.#leaveTimer?.cancel();
    this.#deps.onLeft(this);
  }

  #sendEnd(): void {
    const inner = this.#inner;
    assert(inner !== undefined, "an open stream has its connection");
    if (this.#writer.writeEnd(inner, this.#deps.stage)) this.#ownEnd = "sent";
  }

  get #hasBothEnds(): boolean {
    return this.#ownEnd === "sent" && this.#peerEnd === "told";
  }

  #closeInOrder(): void {
    if (this.#state !== "open") return;
    this.#state = "closed";
    this.#inner?.close();
    this.handler.onClose(this, { is: "ended" });
  }

  // ---- connection events

  onOpen(inner: Stream): void {
    if (this.#state !== "opening") return;
    if (inner.mesh?.alpn === this.#deps.framedAlpn) {
      this.#begin(inner);
      this.handler.onOpen(this);
      return;
    }
    const next = this.#deps.makeResumable(inner, this.#target) ?? inner;
    this.#inner = next;
    this.#state = "passed_on";
    if (next === inner) this.#deps.onOldPeer();
    next.handler = this.handler;
    this.handler.onOpen(next);
  }

  onData(_inner: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#state !== "open") return; // its owner has closed it
    const reader = this.#reader;
    if (!reader.read(bytes, start, end)) {
      this.#die("EPROTO");
      return;
    }
    if (reader.end > reader.start) this.handler.onData(this, bytes, reader.start, reader.end);
    if (!reader.hasEnded || this.#peerEnd !== "none") return;
    this.#peerEnd = "held";
    this.#reportEnd();
  }

  #reportEnd(): void {
    if (this.#isPaused || this.#peerEnd !== "held" || this.#state !== "open") return;
    this.#peerEnd = "told";
    if (this.#ownEnd === "sent") this.#closeInOrder();
    else this.handler.onEnd(this);
    if (this.#pendingClose !== undefined) this.#reportClose(this.#pendingClose);
  }

  onWritable(): void {
    if (this.#ownEnd === "due") this.#sendEnd();
    if (this.#state === "leaving" && this.#ownEnd === "sent") {
      this.#inner?.close();
      this.#left();
    } else if (this.#state === "open") {
      if (this.#hasBothEnds) this.#closeInOrder();
      else this.handler.onWritable(this);
    }
  }

  /** A FIN is not authenticated. Only the end frame is a valid end. */
  onEnd(): void {
    if (!this.#reader.hasEnded) this.#die("ECONNRESET");
  }

  #die(code: string): void {
    if (this.#state !== "open") return;
    if (code === "ECONNRESET") this.#deps.onCut();
    this.#inner?.reset();
    this.#reportClose({ is: "failed", code });
  }

  onClose(_inner: Stream, reason: CloseReason): void {
    if (this.#state === "leaving") this.#left();
    else if (this.#state === "opening") this.#reportClose(reason);
    else if (this.#state === "open") this.#closed(reason);
  }

  #closed(reason: CloseReason): void {
    const isInOrder = this.#reader.hasEnded && this.#ownEnd === "sent";
    if (!this.#reader.hasEnded && reason.is === "ended") this.#deps.onCut();
    const code = "code" in reason ? reason.code : "ECONNRESET";
    const death: CloseReason = isInOrder ? { is: "ended" } : { is: "failed", code };
    if (this.#peerEnd === "held") this.#pendingClose = death;
    else this.#reportClose(death);
  }

  #reportClose(reason: CloseReason): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.handler.onClose(this, reason);
  }
}
