// Delays the reset of a downstream connection whose response broke off while an earlier, complete
// response is still in transit. A reset discards the kernel's send queue, so it waits until the
// client's host has acknowledged the earlier response. No FIN is sent meanwhile, because the broken
// response must not look complete (ADR 23).
import { Backoff } from "#agent/base/backoff.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { ClosingConnection } from "./closing-connection.ts";
import { OUTAGE_MAX_MS } from "./config.ts";
import type { OpenConnection } from "./open-connections.ts";
import type { ThreadContext } from "./thread-context.ts";

/** A client that has not read the earlier responses by then loses them. */
export const RESET_DELAY_MAX_MS = OUTAGE_MAX_MS;
/** No event reports an acknowledgement, so we poll. The interval doubles each time. */
const PAUSE_MIN_MS = 10;
const PAUSE_MAX_MS = 500;

export class LateReset extends ClosingConnection {
  readonly #brokenBytes: number;
  readonly #untilMs: number;
  readonly #backoff = new Backoff({ baseMs: PAUSE_MIN_MS, maxMs: PAUSE_MAX_MS });

  /**
   * `brokenBytes` is the number of last written bytes that belong to the broken response. Their
   * acknowledgement is not awaited.
   */
  constructor(
    stream: Stream,
    predecessor: OpenConnection,
    context: ThreadContext,
    brokenBytes: number,
  ) {
    super(stream, predecessor, context);
    this.#brokenBytes = brokenBytes;
    this.#untilMs = context.nowMs() + RESET_DELAY_MAX_MS;
    this.deadline.set(context.nowMs() + this.#backoff.nextMs());
    stream.socket?.resetIfAbandoned();
  }

  override onDue(): void {
    this.runProtected(() => {
      const nowMs = this.context.nowMs();
      if (nowMs < this.#untilMs && this.stream.hasUndelivered?.(this.#brokenBytes) === true) {
        this.deadline.set(Math.min(nowMs + this.#backoff.nextMs(), this.#untilMs));
      } else this.cut();
    });
  }

  /** Input is discarded: a client may write all its requests before it reads. */
  protected override received(): void {}
  protected override writable(): void {}
  /** A client that has half-closed may still read. */
  protected override ended(): void {}
}

/** The same for a relay whose other side was reset. A write fails at once, as without the mesh. */
export class LateRelayReset extends LateReset {
  protected override received(): void {
    this.cut();
  }
}
