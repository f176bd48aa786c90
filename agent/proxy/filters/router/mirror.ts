// Traffic mirroring (VirtualService `mirror` and `mirrors`). A copy is sent like its request,
// including header edits, and its response is discarded. The request never waits: a copy whose
// destination is too slow is dropped.

import { bytesOf } from "#agent/base/bytes.ts";
import { type CloseReason, EDIT_HEADROOM, IGNORE, type Stream } from "#agent/base/net/net.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import { callerOfProgram } from "#agent/proxy/connection/callers.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import { perThread } from "#agent/proxy/filters/factory.ts";
import { unreportedHandler } from "#agent/proxy/http/handler.ts";
import { HttpConnection } from "#agent/proxy/http/http-connection.ts";
import type { HttpContext } from "#agent/proxy/http/http-context.ts";
import type { ForwardPlan } from "#agent/proxy/http/request/traffic-plan.ts";

/** Limits on unsent bytes: for one copy, and for all copies of a thread. */
const UNSENT_BYTES_MAX = 1_048_576;
const ALL_UNSENT_BYTES_MAX = 16_777_216;
/** Each copy uses its virtual connection only once. */
const CLOSE = bytesOf("connection: close\r\n");
const LINE_END = 10;
const GONE: CloseReason = { is: "failed", code: "ECONNRESET" };

export const mirrorOf = perThread(({ context }) => new Mirror(context));

/** Creates the mirrored requests of one thread. */
class Mirror {
  readonly #context: HttpContext;
  unsentBytes = 0;

  constructor(context: HttpContext) {
    this.#context = context;
  }

  /** Starts a copy that is forwarded by `plan`. Pass the request's bytes to its add(). */
  make(client: ClientView, plan: ForwardPlan): MirroredRequest {
    return new MirroredRequest(this, (copy) => this.#serve(copy, client, plan));
  }

  /** Runs the task after the current event, whose shared records the copy would overwrite. */
  soon(task: () => void): void {
    this.#context.deps.http2.soon(task);
  }

  dropped(): void {
    this.#context.deps.metrics.counter("ironmesh_mirror_dropped_total").add();
  }

  #serve(copy: MirroredRequest, client: ClientView, plan: ForwardPlan): void {
    const context = this.#context;
    if (context.claimCapacity(callerOfProgram(context.shares, client)))
      new HttpConnection(copy, unreportedHandler(plan), context);
    else copy.drop();
  }
}

/** The client side of an in-memory connection that carries one mirrored request. */
export class MirroredRequest implements Stream {
  handler = IGNORE;
  isOpen = true;
  readonly mesh = undefined;
  readonly peerAddress = "127.0.0.1";
  readonly peerPort = 0;
  readonly #mirror: Mirror;
  #serve: ((copy: MirroredRequest) => void) | undefined;
  readonly #unsent = new ByteBuffer();
  #hasBegun = false;
  #isPaused = false;
  #isDue = false;

  constructor(mirror: Mirror, serve: (copy: MirroredRequest) => void) {
    this.#mirror = mirror;
    this.#serve = serve;
  }

  /**
   * Appends request bytes as they are sent to the primary destination. The first call must contain
   * the whole head.
   */
  add(bytes: Uint8Array, start: number, end: number): void {
    if (!this.isOpen) return;
    const length = end - start;
    if (
      this.#unsent.length + length > UNSENT_BYTES_MAX ||
      this.#mirror.unsentBytes + length > ALL_UNSENT_BYTES_MAX
    ) {
      this.drop();
      return;
    }
    const before = this.#unsent.length;
    let from = start;
    if (!this.#hasBegun) {
      this.#hasBegun = true;
      from = bytes.indexOf(LINE_END, start) + 1;
      this.#unsent.add(bytes, start, from);
      this.#unsent.add(CLOSE, 0, CLOSE.length);
    }
    this.#unsent.add(bytes, from, end);
    this.#mirror.unsentBytes += this.#unsent.length - before;
    this.#wake();
  }

  /** Called if the request ends before it is complete. */
  abort(): void {
    if (!this.isOpen) return;
    this.close();
    this.#mirror.soon(() => this.handler.onClose(this, GONE));
  }

  drop(): void {
    this.#mirror.dropped();
    this.abort();
  }

  #wake(): void {
    if (this.#isDue || this.#isPaused) return;
    this.#isDue = true;
    this.#mirror.soon(() => this.#deliver());
  }

  #deliver(): void {
    this.#isDue = false;
    if (!this.isOpen) return;
    this.#serve?.(this);
    this.#serve = undefined;
    if (this.#isPaused || this.#unsent.isEmpty) return;
    const bytes = this.#take();
    this.handler.onData(this, bytes, 0, bytes.length - EDIT_HEADROOM);
  }

  #take(): Uint8Array {
    this.#mirror.unsentBytes -= this.#unsent.length;
    return this.#unsent.take();
  }

  /** Discards the response. */
  write(_bytes: Uint8Array, start: number, end: number): number {
    return end - start;
  }

  endWrite(): void {
    this.#mirror.soon(() => {
      if (this.isOpen) this.handler.onEnd(this);
    });
  }

  close(): void {
    if (!this.isOpen) return;
    this.isOpen = false;
    this.#take();
  }

  reset(): void {
    this.close();
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    if (!this.#unsent.isEmpty) this.#wake();
  }
}
