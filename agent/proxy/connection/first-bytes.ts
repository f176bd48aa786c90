// Base class for inspecting a connection's first bytes before choosing its handler. The bytes are
// buffered and replayed unchanged as the next handler's first event. Inspection has a deadline,
// because a silent client may be waiting for the server to send first.
import { type CloseReason, EDIT_HEADROOM, hasUnread, type Stream } from "#agent/base/net/net.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import { ErrorBoundary } from "./error-boundary.ts";
import type { ChangeOf, OpenConnection } from "./open-connections.ts";
import { learnServerFirst, type OnFirstByte } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";

/**
 * Sets the stream's next handler, or resets the stream. If given, `onFirstByte` must be called with
 * the side that sends first.
 */
type TakeOver = (onFirstByte?: OnFirstByte) => void;

export abstract class FirstBytes extends ErrorBoundary implements OpenConnection {
  openIndex = -1;
  protected readonly stream: Stream;
  protected readonly buffered = new ByteBuffer();
  /** The same for all connections to one destination. */
  readonly #destinationKey: string;
  readonly #deadline: Deadline;
  #hasEnded = false;
  #isDone = false;

  constructor(stream: Stream, context: ThreadContext, destinationKey: string, waitMs: number) {
    super(context);
    this.stream = stream;
    this.#destinationKey = destinationKey;
    this.#deadline = context.deadline(() => this.onTimeout());
    this.setDeadline(waitMs);
    context.admit(this);
    stream.handler = this;
  }

  get hasUnread(): boolean {
    return hasUnread(this.stream);
  }

  /** Sets the deadline. onTimeout() is called unless a decision is made before it. */
  protected setDeadline(waitMs: number): void {
    this.#deadline.set(this.context.nowMs() + waitMs);
  }

  /** If so, a client that half-closes without a byte may still wait for a response. */
  protected get mayServerSpeakFirst(): boolean {
    return false;
  }

  /** Called with new bytes while there is no decision yet. */
  protected abstract inspect(bytes: Uint8Array, start: number, end: number): void;
  /** Called if there is no decision by the deadline. */
  protected abstract onTimeout(): void;
  /** Called if the client half-closes or sends urgent data after the buffered bytes. */
  protected abstract onEarlyEnd(): void;

  /** Hands the stream to its next handler, at most once. Returns false if no handler took it. */
  protected decide(takeOver: TakeOver, wasSilent = false): boolean {
    if (this.#isDone) return false;
    this.#finish(true);
    const { stream, buffered } = this;
    takeOver(
      wasSilent ? learnServerFirst(this.context.deps.slots, this.#destinationKey) : undefined,
    );
    this.context.dropClaim();
    if (stream.handler === this) {
      buffered.clear();
      return false;
    }
    if (!buffered.isEmpty) {
      const bytes = buffered.take();
      stream.handler.onData(stream, bytes, 0, bytes.length - EDIT_HEADROOM);
    }
    if (this.#hasEnded) stream.handler.onEnd(stream);
    return true;
  }

  protected override received(_s: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (!this.#isDone) this.inspect(bytes, start, end); // ignore further bytes of a rejected connection
  }

  /** Ends the inspection, because the app may read these bytes without the urgent one. */
  onUrgent(stream: Stream, afterBytes: number): void {
    if (this.#isDone) return;
    this.runProtected(() => this.onEarlyEnd());
    if (stream.handler !== this) stream.handler.onUrgent?.(stream, afterBytes);
  }

  protected override writable(): void {}

  protected override ended(stream: Stream): void {
    this.#hasEnded = true;
    if (!this.buffered.isEmpty || this.mayServerSpeakFirst) this.onEarlyEnd();
    else {
      stream.close(); // no data was exchanged
      this.#finish();
    }
  }

  protected override closed(_stream: Stream, _reason: CloseReason): void {
    this.#finish();
  }

  protected override abandon(): void {
    this.cut();
  }

  drain(): void {}
  onClientsChanged(changeOf: ChangeOf): void {
    if (changeOf(this.stream) === "edited") this.cut();
  }
  onSnapshotChanged(): void {}
  endIdle(): number {
    return Number.POSITIVE_INFINITY;
  }

  cut(): void {
    this.stream.reset();
    this.#finish();
  }

  #finish(isFollowed = false): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#deadline.cancel();
    this.context.unregister(this, isFollowed);
  }
}
