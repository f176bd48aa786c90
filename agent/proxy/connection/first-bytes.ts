// A connection whose first bytes are looked at before anybody takes it: what came is held, and follows as the next handler's first event,
// byte for byte. The look has a deadline: a client that stays silent is waiting for the server to speak.
import { type CloseReason, EDIT_HEADROOM, type Stream } from "../../base/net/net.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { ByteBuffer } from "../buffers/byte-buffer.ts";
import { ErrorBoundary } from "./error-boundary.ts";
import type { OpenConnection } from "./open-connections.ts";
import { noteServerFirst, type OnFirstByte } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";

/** Sets the stream's next handler, or resets it. `spoke`, if given, wants to know who speaks first. */
type TakeOver = (onFirstByte?: OnFirstByte) => void;

export abstract class FirstBytes extends ErrorBoundary implements OpenConnection {
  openIndex = -1;
  protected readonly stream: Stream;
  protected readonly buffered = new ByteBuffer();
  /** Where it goes, as all that goes there says. */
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

  /** late() follows, unless it is decided by then. */
  protected setDeadline(waitMs: number): void {
    this.#deadline.set(this.context.nowMs() + waitMs);
  }

  /** More came, and nothing is decided yet. */
  protected abstract inspect(bytes: Uint8Array, start: number, end: number): void;
  /** Nothing was decided in time. */
  protected abstract onTimeout(): void;
  /** The client ended behind what is held. */
  protected abstract onEarlyEnd(): void;

  /** Once. False: nobody took it. */
  protected decide(takeOver: TakeOver, wasSilent = false): boolean {
    if (this.#isDone) return false;
    this.#finish(true);
    const { stream, buffered } = this;
    takeOver(wasSilent ? this.#learn : undefined);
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

  readonly #learn: OnFirstByte = (by) => {
    if (by === "server") noteServerFirst(this.context.deps.slots, this.#destinationKey, true);
  };

  protected override received(_s: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (!this.#isDone) this.inspect(bytes, start, end); // refused, and more of it comes
  }

  protected override writable(): void {}

  protected override ended(stream: Stream): void {
    this.#hasEnded = true;
    if (!this.buffered.isEmpty) this.onEarlyEnd();
    else {
      stream.close(); // neither asked nor answered anything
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
