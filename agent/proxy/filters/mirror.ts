// Copies of requests, for the destinations that a VirtualService's `mirror` and `mirrors` name. A copy goes out as its request does, header
// edits included, and its answer is thrown away. The request never waits for it: a copy whose destination is too slow is given up.
import { bytesOf } from "../../base/bytes.ts";
import { type CloseReason, EDIT_HEADROOM, IGNORE, type Stream } from "../../base/net/net.ts";
import { ByteBuffer } from "../buffers/byte-buffer.ts";
import { callerOfProgram } from "../connection/callers.ts";
import type { ClientView } from "../context/mesh-view.ts";
import { unreportedHandler } from "../http/handler.ts";
import { HttpConnection } from "../http/http-connection.ts";
import type { HttpContext } from "../http/http-context.ts";
import type { ForwardPlan } from "../http/request/traffic-plan.ts";

/** Of one copy, and of all copies of a thread, as long as their destinations have not taken them. */
const UNSENT_BYTES_MAX = 1_048_576;
const ALL_UNSENT_BYTES_MAX = 16_777_216;
/** Its connection ends with it. */
const CLOSE = bytesOf("connection: close\r\n");
const LINE_END = 10;
const GONE: CloseReason = { is: "failed", code: "ECONNRESET" };

/** A thread's. */
export class Mirror {
  readonly #context: HttpContext;
  unsentBytes = 0;

  constructor(context: HttpContext) {
    this.#context = context;
  }

  /** `plan`: the copy's own way. The request's bytes follow. */
  make(client: ClientView, plan: ForwardPlan): MirroredRequest {
    return new MirroredRequest(this, (copy) => this.#serve(copy, client, plan));
  }

  /** After the event at hand, whose records the copy would overwrite. */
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

/** The client's end of a connection that only the agent knows. */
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

  /** Further bytes of the request, as its own destination gets them; the first are its whole head. */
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

  /** The request ended before it was whole. */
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

  /** The answer. */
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
