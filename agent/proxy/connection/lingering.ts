// Lingering close of a downstream connection: half-closes it and keeps reading for a while. Closing
// while bytes still arrive would cause a reset, which can discard a response that the client has
// not read yet (RFC 9112 9.6).
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { CloseReason, Stream } from "#agent/base/net/net.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import { ErrorBoundary } from "./error-boundary.ts";
import type { OpenConnection } from "./open-connections.ts";
import type { ThreadContext } from "./thread-context.ts";

/** nginx's defaults for lingering_timeout and lingering_time. */
const UPLOAD_SILENCE_MS = 5_000;
const UPLOAD_MS_MAX = 30_000;

export class Lingering extends ErrorBoundary implements OpenConnection, Due {
  openIndex = -1;
  readonly #stream: Stream;
  readonly #deadline: Deadline;

  #rest: Uint8Array;
  /** Until then, input postpones the close. */
  #uploadDueMs: number | undefined;

  /**
   * Takes over the stream of `predecessor` and its entry among the open connections. The stream
   * must not be paused. `rest` is sent before the half-close.
   */
  constructor(
    stream: Stream,
    predecessor: OpenConnection,
    context: ThreadContext,
    rest: Uint8Array = NO_BYTES,
  ) {
    super(context);
    this.#stream = stream;
    this.#rest = rest;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.#deadline.set(context.nowMs() + context.config.lingerMs);
    context.markActive(predecessor);
    context.open.replace(predecessor, this);
    stream.handler = this;
    this.#sendRest();
  }

  /** Keeps reading for as long as the client sends, within UPLOAD_MS_MAX. */
  awaitUpload(): void {
    this.#uploadDueMs = this.context.nowMs() + UPLOAD_MS_MAX;
  }

  #sendRest(): void {
    const { length } = this.#rest;
    if (length > 0) this.#rest = this.#rest.subarray(this.#stream.write(this.#rest, 0, length));
    if (this.#rest.length === 0) this.#stream.endWrite();
  }

  /** Input is discarded. */
  protected override received(): void {
    if (this.#uploadDueMs !== undefined)
      this.#deadline.set(Math.min(this.#uploadDueMs, this.context.nowMs() + UPLOAD_SILENCE_MS));
  }

  protected override writable(): void {
    this.#sendRest();
  }

  protected override ended(): void {
    this.#close();
  }

  protected override closed(_stream: Stream, _reason: CloseReason): void {
    this.#finish();
  }

  protected override abandon(): void {
    this.cut();
  }

  onDue(): void {
    this.runProtected(() => this.#close());
  }

  drain(): void {}
  onSnapshotChanged(): void {}

  endIdle(): number {
    return Number.POSITIVE_INFINITY;
  }

  cut(): void {
    this.#stream.reset();
    this.#finish();
  }

  #close(): void {
    this.#stream.close();
    this.#finish();
  }

  #finish(): void {
    this.#deadline.cancel();
    this.context.unregister(this);
  }
}
