// Traffic mirroring (VirtualService `mirror` and `mirrors`). A copy is sent like its request,
// including header edits, and its response is discarded. The request never waits: a copy whose
// destination is too slow is dropped.

import { bytesOf } from "#agent/base/bytes.ts";
import { EDIT_HEADROOM, type Stream } from "#agent/base/net/net.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import { callerOfProgram } from "#agent/proxy/connection/callers.ts";
import { type LocalClient, LocalStream } from "#agent/proxy/connection/local-stream.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import { perThread } from "#agent/proxy/filters/factory.ts";
import { unreportedHandler } from "#agent/proxy/http/handler.ts";
import { HttpConnection } from "#agent/proxy/http/http-connection.ts";
import type { HttpContext } from "#agent/proxy/http/http-context.ts";
import type { ForwardPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import type { RequestWatcher, WatchedRequest } from "#agent/proxy/http/request-watcher.ts";

/** Limits on unsent bytes: for one copy, and for all copies of a thread. */
const UNSENT_BYTES_MAX = 1_048_576;
const ALL_UNSENT_BYTES_MAX = 16_777_216;
/** Each copy uses its virtual connection only once. */
const CLOSE = bytesOf("connection: close\r\n");
const LINE_END = 10;

export const mirrorOf = perThread(({ context }) => new Mirror(context));

/** Creates the mirrored requests of one thread. */
class Mirror {
  readonly #context: HttpContext;
  unsentBytes = 0;

  constructor(context: HttpContext) {
    this.#context = context;
  }

  /** Starts a copy that is forwarded by `plan`. It must watch the original request. */
  make(client: ClientView, plan: ForwardPlan): MirroredRequest {
    return new MirroredRequest(this, (stream) => this.#serve(stream, client, plan));
  }

  /** Runs the task after the current event, whose shared records the copy would overwrite. */
  soon(task: () => void): void {
    this.#context.deps.http2.soon(task);
  }

  dropped(): void {
    this.#context.deps.metrics.counter("ironmesh_mirror_dropped_total").add();
  }

  /** Returns false if the thread has no capacity for the copy. */
  #serve(stream: Stream, client: ClientView, plan: ForwardPlan): boolean {
    const context = this.#context;
    if (!context.claimCapacity(callerOfProgram(context.shares, client))) return false;
    new HttpConnection(stream, unreportedHandler(plan), context);
    return true;
  }
}

/** The copy of one request. */
export class MirroredRequest implements RequestWatcher {
  readonly #mirror: Mirror;
  readonly #stream: LocalStream;
  #serve: ((stream: Stream) => boolean) | undefined;
  readonly #unsent = new ByteBuffer();
  #state: "new" | "sending" | "over" = "new";
  #isDue = false;

  constructor(mirror: Mirror, serve: (stream: Stream) => boolean) {
    this.#mirror = mirror;
    this.#serve = serve;
    const client: LocalClient = {
      onData: (_bytes, start, end) => end - start, // the response is discarded
      onEnd: () => this.#stop(),
      onResume: () => this.#schedule(),
    };
    this.#stream = new LocalStream(client, mirror);
  }

  onRequestBytes(bytes: Uint8Array, start: number, end: number): void {
    if (this.#state === "over") return;
    const length = end - start;
    if (
      this.#unsent.length + length > UNSENT_BYTES_MAX ||
      this.#mirror.unsentBytes + length > ALL_UNSENT_BYTES_MAX
    ) {
      this.#drop();
      return;
    }
    const before = this.#unsent.length;
    let from = start;
    if (this.#state === "new") {
      this.#state = "sending";
      from = bytes.indexOf(LINE_END, start) + 1;
      this.#unsent.add(bytes, start, from);
      this.#unsent.add(CLOSE, 0, CLOSE.length);
    }
    this.#unsent.add(bytes, from, end);
    this.#mirror.unsentBytes += this.#unsent.length - before;
    this.#schedule();
  }

  onEnd(_request: WatchedRequest, isWhole: boolean): void {
    if (!isWhole) this.#abort();
  }

  #drop(): void {
    this.#mirror.dropped();
    this.#abort();
  }

  #abort(): void {
    if (this.#state === "over") return;
    this.#stop();
    this.#mirror.soon(() => this.#stream.abort());
  }

  #stop(): void {
    if (this.#state === "over") return;
    this.#state = "over";
    this.#take();
  }

  #schedule(): void {
    if (this.#isDue || this.#stream.isPaused || this.#unsent.isEmpty) return;
    this.#isDue = true;
    this.#mirror.soon(() => this.#deliver());
  }

  #deliver(): void {
    this.#isDue = false;
    if (this.#state === "over") return;
    if (this.#serve?.(this.#stream) === false) this.#drop();
    this.#serve = undefined;
    if (this.#stream.isPaused || this.#unsent.isEmpty) return;
    const bytes = this.#take();
    this.#stream.send(bytes, 0, bytes.length - EDIT_HEADROOM);
  }

  #take(): Uint8Array {
    this.#mirror.unsentBytes -= this.#unsent.length;
    return this.#unsent.take();
  }
}
