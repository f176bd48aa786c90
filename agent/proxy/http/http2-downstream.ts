// One downstream HTTP/2 connection. Each of its virtual connections is served like an HTTP/1.1
// connection (http-connection.ts), so routes, policy, limits, retries and logging work the same.
// This class handles the connection level: timeouts, draining and the connection limit.
import { hasUnread, type Stream } from "#agent/base/net/net.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import { CODE } from "#agent/protocol/http2/frames/frame.ts";
import {
  type LeftStream,
  ServerConnection,
  type ServerEvents,
  serverSettings,
} from "#agent/protocol/http2/server-connection.ts";
import { Lingering } from "#agent/proxy/connection/lingering.ts";
import type { ChangeOf, OpenConnection } from "#agent/proxy/connection/open-connections.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { hasReachedLimit, headerTimeoutMs, watchIdle } from "./connection-limits.ts";
import type { RequestHandler } from "./handler.ts";

const NEVER = Number.POSITIVE_INFINITY;
/** Time for a local client to acknowledge a GOAWAY. */
const GOAWAY_MS = 2_000;

type Handler = Pick<
  RequestHandler,
  "refresh" | "isObsolete" | "defaultHeaderTimeoutMs" | "settings"
>;

export class Http2Downstream implements OpenConnection, ServerEvents, Due {
  openIndex = -1;
  readonly #connection: ServerConnection;
  readonly #serve: (vconn: Stream) => void;
  readonly #handler: Handler;
  readonly #context: ThreadContext;
  readonly #deadline: Deadline;
  readonly #stream: Stream;
  #editedMs: number | undefined;
  #activeMs: number;
  /** Identifies the head being waited for; see Http2Connection.pendingHead. */
  #awaited = -1;

  /**
   * `handler` serves all requests. `serve` takes over each virtual connection. `make` overrides how
   * the HTTP/2 connection is created.
   */
  constructor(
    stream: Stream,
    handler: Handler,
    context: ThreadContext,
    serve: (vconn: Stream) => void,
    make = (events: ServerEvents) =>
      new ServerConnection(context.deps.http2, events, stream, serverSettings(handler.settings)),
  ) {
    this.#handler = handler;
    this.#stream = stream;
    this.#serve = serve;
    this.#context = context;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.#activeMs = context.nowMs();
    context.admit(this);
    this.#connection = make(this);
    if (stream.peerExpiry !== undefined) context.open.scanWithin(stream.peerExpiry.leftMs);
    watchIdle(this.#handler.settings, this.#activeMs, this.#context);
    this.#await();
  }

  get hasUnread(): boolean {
    return hasUnread(this.#stream);
  }

  // ---- connection events

  onVirtualConnection(vconn: Stream): boolean {
    if (vconn.peerExpiry?.isExpired === true) return false;
    this.#context.markActive(this);
    const caller = this.#context.open.callerOf(this);
    if (caller === undefined || !this.#context.claimCapacity(caller)) return false;
    this.#serve(vconn);
    return true;
  }

  onActive(): void {
    this.#activeMs = this.#context.nowMs();
    this.#await();
    // A connection may be obsolete from its start. It must serve a request first, because clients
    // such as ztunnel fail the request for which they connected.
    const isObsolete =
      this.#handler.isObsolete === true || this.#hasReachedLimit || this.#context.isDraining;
    const { hasRequests, peerExpiry } = this.#connection;
    if ((isObsolete && hasRequests) || peerExpiry?.isExpiring === true) this.#connection.retire();
  }

  get #hasReachedLimit(): boolean {
    const { settings } = this.#handler;
    return (
      settings !== undefined &&
      hasReachedLimit(this, settings, this.#connection.requestCount, this.#activeMs)
    );
  }

  onOver(left: LeftStream | undefined): void {
    this.#deadline.cancel();
    if (left === undefined) this.#context.unregister(this);
    else new Lingering(left.stream, this, this.#context, left.rest);
  }

  // ---- timeouts

  get #headerTimeoutMs(): number {
    return headerTimeoutMs(this.#handler, this.#context);
  }

  /** Applies the header timeout while a head or the preface is incomplete. */
  #await(): void {
    const pending = this.#connection.pendingHead;
    if (pending === this.#awaited) return;
    this.#awaited = pending;
    if (pending < 0) this.#deadline.cancel();
    else this.#deadline.set(this.#activeMs + this.#headerTimeoutMs);
  }

  onDue(): void {
    try {
      if (this.#connection.pendingHead !== this.#awaited) return;
      // An outage can interrupt any frame, and must not end the open streams.
      if (this.#connection.streamCount > 0)
        this.#deadline.set(this.#context.nowMs() + this.#headerTimeoutMs);
      else this.#connection.fail(CODE.enhanceYourCalm, "slow_head");
    } catch (error) {
      this.#context.deps.bug(error);
      this.#connection.cut();
    }
  }

  endIdle(nowMs: number): number {
    const leftMs = this.#connection.peerExpiry?.leftMs ?? NEVER;
    if (leftMs <= 0) this.#connection.retire();
    return Math.min(this.#endIdle(nowMs), leftMs > 0 ? nowMs + leftMs : NEVER);
  }

  #endIdle(nowMs: number): number {
    const sinceMs = this.#connection.streamCount > 0 ? nowMs : this.#activeMs;
    const dueMs = watchIdle(this.#handler.settings, sinceMs, this.#context);
    if (dueMs > nowMs) return dueMs;
    if (dueMs + this.#headerTimeoutMs > nowMs) {
      this.#connection.retire();
      return dueMs + this.#headerTimeoutMs;
    }
    this.#connection.end(); // the client ignored the GOAWAY
    return NEVER;
  }

  // ---- closing

  drain(isFinal: boolean): void {
    if (isFinal || this.#connection.hasRequests) this.#connection.retire();
  }

  refuseNewStreams(): void {
    this.#connection.retireNow();
  }

  cut(): void {
    this.#connection.cut();
  }

  onClientsChanged(changeOf: ChangeOf): void {
    const change = changeOf(this.#stream);
    if (change === undefined) return;
    this.#connection.retire();
    if (change !== "edited") return;
    // A client that ignores GOAWAY must not keep its former identity.
    const nowMs = this.#context.nowMs();
    this.#editedMs ??= nowMs;
    if (nowMs - this.#editedMs >= GOAWAY_MS) this.refuseNewStreams();
  }

  onSnapshotChanged(): void {
    this.#handler.refresh();
    watchIdle(this.#handler.settings, this.#activeMs, this.#context);
    if (this.#handler.isObsolete === true) this.#connection.retire();
  }
}
