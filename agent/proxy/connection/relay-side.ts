// One of a relay's two streams, with its send buffer.
import { concat, NO_BYTES } from "#agent/base/bytes.ts";
import type { CloseReason, Stream } from "#agent/base/net/net.ts";
import {
  type LinkOwner,
  type Movable,
  type MovedSide,
  movableOf,
} from "#agent/contracts/mesh/relay-state.ts";
import { isViaGateway } from "#agent/policy/networks.ts";
import { SendBuffer } from "#agent/proxy/buffers/send-buffer.ts";
import { ErrorBoundary } from "./error-boundary.ts";
import type { ThreadContext } from "./thread-context.ts";

/** The interface of a relay that its sides use. */
export interface SideEvents {
  readonly canMove: boolean;
  readonly isMovable: boolean;
  otherThan(side: RelaySide): RelaySide;
  upstreamOpened(side: RelaySide): void;
  forward(from: RelaySide, bytes: Uint8Array, start: number, end: number): void;
  flush(side: RelaySide): void;
  passEnd(from: RelaySide): void;
  sideClosed(side: RelaySide, reason: CloseReason): void;
  park(): void;
  cut(): void;
}

export class RelaySide extends ErrorBoundary implements LinkOwner {
  readonly sendBuffer: SendBuffer;
  readonly #relay: SideEvents;
  stream: Stream | undefined;
  isConnected = false;
  /** The peer has half-closed. */
  hasEnded = false;
  /** We have half-closed. */
  isEnding = false;
  sentBytes = 0;
  /** The offset of the last urgent byte, counted like `sentBytes`. */
  #urgentOffset: number | undefined;
  #isPaused = false;
  /** The other side's resumable stream is disconnected. */
  #isFrozen = false;

  constructor(relay: SideEvents, context: ThreadContext) {
    super(context);
    this.#relay = relay;
    this.sendBuffer = new SendBuffer(context.buffers);
  }

  take(stream: Stream): void {
    this.#connect(stream);
    stream.handler = this;
  }

  #connect(stream: Stream): void {
    this.stream = stream;
    this.isConnected = true;
    stream.socket?.resetIfAbandoned();
    movableOf(stream)?.setOwner?.(this);
    this.#markUrgent();
  }

  #markUrgent(): void {
    if (this.#urgentOffset === undefined || !this.isConnected) return;
    const writtenBytes = this.sentBytes - this.sendBuffer.unsentBytes;
    this.stream?.markUrgent?.(this.#urgentOffset - writtenBytes);
  }

  /** Prepares for another stream, which gets the retained bytes again. */
  disconnect(): void {
    this.isConnected = false;
    this.isEnding = false;
    this.sendBuffer.rewind();
    this.thaw(); // the lost stream may have been pausing for a move
  }

  pause(): void {
    this.#isPaused = true;
    this.stream?.pause();
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    if (!this.#isFrozen) this.stream?.resume();
  }

  // ---- moving to another process

  /** Undefined if the stream cannot move, or cannot move now. */
  get movable(): Movable | undefined {
    const stream = this.isConnected ? movableOf(this.stream) : undefined;
    return stream?.canMove === true ? stream : undefined;
  }
  get isResumable(): boolean {
    return movableOf(this.stream)?.setOwner !== undefined;
  }

  get canPark(): boolean {
    return this.#relay.canMove;
  }
  get isMovable(): boolean {
    return this.#relay.isMovable;
  }
  get isNearLimit(): boolean {
    return this.context.shares.isScarce;
  }
  park(): void {
    this.runProtected(() => this.#relay.park());
  }
  freeze(): void {
    const other = this.#relay.otherThan(this);
    other.#isFrozen = true;
    other.stream?.pause();
  }
  thaw(): void {
    const other = this.#relay.otherThan(this);
    if (other.#isFrozen && !other.#isPaused) other.stream?.resume();
    other.#isFrozen = false;
  }

  moveOut(stream: Movable): MovedSide {
    const moved = stream.moveOut();
    const unsent = concat([moved.unsent, this.sendBuffer.unsent]);
    return { ...moved, unsent, sentBytes: this.sentBytes };
  }

  /** See Movable.checkpoint(). */
  describeKept(): MovedSide | "later" | "never" {
    // A cross-network gateway resets connections when the host behind it dies, so there a reset
    // does not show that the host is alive.
    const peer = this.stream?.mesh;
    if (peer !== undefined && isViaGateway(peer)) return "never";
    const end = this.movable?.checkpoint() ?? "never";
    if (typeof end === "string") return end;
    if (this.sendBuffer.unsentBytes > 0) return "later";
    return { end, unsent: NO_BYTES, unread: NO_BYTES, sentBytes: this.sentBytes };
  }

  /**
   * End of stream need not be saved: a socket reports it again, and a resumable stream stores its
   * own. A resumable stream also stores its unread bytes, which count against the window budget
   * there.
   */
  restore(own: MovedSide, other: MovedSide): void {
    const unread = other.end.is === "socket" ? other.unread : NO_BYTES;
    const unsent = concat([own.unsent, unread]);
    this.sentBytes = own.sentBytes + unread.length;
    if (unsent.length > 0 && !this.sendBuffer.send(this.stream, unsent, 0, unsent.length))
      this.#relay.otherThan(this).pause();
  }

  // ---- events

  onUrgent(_stream: Stream, afterBytes: number): void {
    const other = this.#relay.otherThan(this);
    other.#urgentOffset = other.sentBytes + afterBytes;
    other.#markUrgent();
  }

  protected override opened(stream: Stream): void {
    this.#connect(stream);
    this.#relay.upstreamOpened(this);
  }
  protected override received(_s: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#relay.forward(this, bytes, start, end);
  }
  protected override writable(): void {
    this.#relay.flush(this);
  }
  protected override ended(): void {
    this.hasEnded = true;
    this.#relay.passEnd(this);
  }
  protected override closed(_stream: Stream, reason: CloseReason): void {
    this.#relay.sideClosed(this, reason);
  }
  protected override abandon(): void {
    this.#relay.cut();
  }
}
