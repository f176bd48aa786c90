// Lingering close of a downstream connection: half-closes it and keeps reading for a while. Closing
// while bytes still arrive would cause a reset, which can discard a response that the client has
// not read yet (RFC 9112 9.6).
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { ClosingConnection } from "./closing-connection.ts";
import type { OpenConnection } from "./open-connections.ts";
import type { ThreadContext } from "./thread-context.ts";

/** nginx's defaults for lingering_timeout and lingering_time. */
const UPLOAD_SILENCE_MS = 5_000;
const UPLOAD_MS_MAX = 30_000;

export class Lingering extends ClosingConnection {
  #rest: Uint8Array;
  /** Until then, input postpones the close. */
  #uploadDueMs: number | undefined;

  /** `rest` is sent before the half-close. */
  constructor(
    stream: Stream,
    predecessor: OpenConnection,
    context: ThreadContext,
    rest: Uint8Array = NO_BYTES,
  ) {
    super(stream, predecessor, context);
    this.#rest = rest;
    this.deadline.set(context.nowMs() + context.config.lingerMs);
    this.#sendRest();
  }

  /** Keeps reading for as long as the client sends, within UPLOAD_MS_MAX. */
  awaitUpload(): void {
    this.#uploadDueMs = this.context.nowMs() + UPLOAD_MS_MAX;
  }

  #sendRest(): void {
    const { length } = this.#rest;
    if (length > 0) this.#rest = this.#rest.subarray(this.stream.write(this.#rest, 0, length));
    if (this.#rest.length === 0) this.stream.endWrite();
  }

  /** Input is discarded. */
  protected override received(): void {
    if (this.#uploadDueMs !== undefined)
      this.deadline.set(Math.min(this.#uploadDueMs, this.context.nowMs() + UPLOAD_SILENCE_MS));
  }

  protected override writable(): void {
    this.#sendRest();
  }

  protected override ended(): void {
    this.#close();
  }

  override onDue(): void {
    this.runProtected(() => this.#close());
  }

  #close(): void {
    this.stream.close();
    this.closed();
  }
}
