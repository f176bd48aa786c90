// The error boundary of a connection: the only place that catches unexpected exceptions. An
// internal error closes that connection and no other.
import type { CloseReason, Stream, StreamHandler } from "#agent/base/net/net.ts";
import type { ThreadContext } from "./thread-context.ts";

export abstract class ErrorBoundary<Context extends ThreadContext = ThreadContext>
  implements StreamHandler
{
  protected readonly context: Context;

  constructor(context: Context) {
    this.context = context;
  }

  /** Called only for dialled streams. */
  protected opened(_stream: Stream): void {}
  protected abstract received(stream: Stream, bytes: Uint8Array, start: number, end: number): void;
  protected abstract writable(stream: Stream): void;
  protected abstract ended(stream: Stream): void;
  protected abstract closed(stream: Stream, reason: CloseReason): void;
  /** Releases all resources after an internal error. */
  protected abstract abandon(): void;

  onOpen(stream: Stream): void {
    try {
      this.opened(stream);
    } catch (error) {
      this.onInternalError(error);
    }
  }
  onData(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    try {
      this.received(stream, bytes, start, end);
    } catch (error) {
      this.onInternalError(error);
    }
  }
  onWritable(stream: Stream): void {
    try {
      this.writable(stream);
    } catch (error) {
      this.onInternalError(error);
    }
  }
  onEnd(stream: Stream): void {
    try {
      this.ended(stream);
    } catch (error) {
      this.onInternalError(error);
    }
  }
  onClose(stream: Stream, reason: CloseReason): void {
    try {
      this.closed(stream, reason);
    } catch (error) {
      this.onInternalError(error);
    }
  }

  /** Runs code inside the boundary, for callbacks that are not stream events. */
  runProtected(run: () => void): void {
    try {
      run();
    } catch (error) {
      this.onInternalError(error);
    }
  }

  protected onInternalError(error: unknown): void {
    this.context.deps.bug(error);
    this.abandon();
  }
}
