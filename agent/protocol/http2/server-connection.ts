// The server side of an HTTP/2 connection. It assigns each client stream to a virtual connection,
// and hands new virtual connections to the owner.
import type { CloseReason, Stream } from "#agent/base/net/net.ts";
import { Http2Connection } from "./connection.ts";
import type { DecodedHead } from "./decoded-head-cache.ts";
import type { Windows } from "./flow-control/window-sizes.ts";
import type { StreamError } from "./frames/field-rules.ts";
import { CODE, PREFACE, SETTING, STREAM_ID_MAX } from "./frames/frame.ts";
import { writeStatus } from "./from-http1.ts";
import { FIELD_BYTES_MAX } from "./hpack/field-list.ts";
import { ServerVirtualConnection } from "./server-virtual-connection.ts";
import type { Http2Deps } from "./thread-state.ts";
import type { VirtualConnection } from "./virtual-connection.ts";

/** Default maximum of concurrent streams per client. */
export const STREAMS_MAX = 250;
/** A smaller `headBytesMax` than the default is left to the reader of each virtual connection. */
export const serverSettings = ({ streamsMax = STREAMS_MAX, headBytesMax = 0 } = {}) =>
  [
    [SETTING.maxConcurrentStreams, streamsMax],
    [SETTING.maxHeaderListSize, Math.max(headBytesMax, FIELD_BYTES_MAX)],
    [SETTING.enableConnectProtocol, 1],
  ] as const;
const FIELDS_TOO_LONG = 431;
const NOT_IMPLEMENTED = 501;

export interface LeftStream {
  readonly stream: Stream;
  readonly rest: Uint8Array;
}

export interface ServerEvents {
  /**
   * Called with a new virtual connection. The owner sets its handler, or returns false to refuse
   * the stream.
   */
  onVirtualConnection(vconn: Stream): boolean;
  /** Called on activity, for the idle timeout. */
  onActive(): void;
  /**
   * Called when the connection has ended. If `left` is set, the owner must send `rest` on its
   * stream and do a lingering close. Otherwise the stream is already closed.
   */
  onOver(left: LeftStream | undefined): void;
}

export class ServerConnection extends Http2Connection {
  override readonly isServer = true;
  readonly #events: ServerEvents;
  readonly #idle: ServerVirtualConnection[] = [];
  readonly #all = new Set<VirtualConnection>();
  readonly #streamsMax: number;
  #prefaceLeft = PREFACE.length;
  #left: LeftStream | undefined;
  /**
   * `requested`: the first GOAWAY and a PING are sent. `acknowledged`: a second PING is sent,
   * because Rust's h2 (ztunnel, tonic) acknowledges the first ahead of its queued HEADERS.
   * `announced`: all streams have arrived, and the final GOAWAY is sent.
   */
  #retirement: "none" | "requested" | "acknowledged" | "announced" = "none";

  constructor(
    deps: Http2Deps,
    events: ServerEvents,
    stream: Stream,
    settings: readonly (readonly [number, number])[] = serverSettings(),
    windows?: Windows,
  ) {
    super(deps, windows);
    this.#events = events;
    const announced = new Map(settings);
    this.#streamsMax = announced.get(SETTING.maxConcurrentStreams) ?? STREAMS_MAX;
    this.fieldBytesMax = Math.max(announced.get(SETTING.maxHeaderListSize) ?? 0, FIELD_BYTES_MAX);
    stream.handler = this;
    this.start(stream, settings);
  }

  override onOpen(): void {}

  override onData(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    let at = start;
    for (; at < end && this.#prefaceLeft > 0; at++, this.#prefaceLeft--) {
      if (bytes[at] === PREFACE[PREFACE.length - this.#prefaceLeft]) continue;
      this.fail(CODE.protocolError, "preface");
      return;
    }
    if (at < end) super.onData(stream, bytes, at, end);
    this.#events.onActive();
  }

  /** The number of streams that the client has opened or skipped. */
  get requestCount(): number {
    return Math.ceil(this.history.last / 2);
  }

  /** True once any request has arrived. */
  get hasRequests(): boolean {
    return this.history.last > 0;
  }

  protected override isIdle(id: number): boolean {
    return id % 2 === 0 || (id > this.history.last && this.#retirement !== "announced");
  }

  /** Frames for streams above GOAWAY's last stream id are ignored (RFC 9113 6.8). */
  protected override late(id: number): void {
    if (id > this.history.last) this.spendIdle("late_frames");
    else super.late(id);
  }

  /** Handles a cached request head. All other checks still apply. */
  protected override takeCached(id: number, isLast: boolean): boolean {
    const known = this.vconns.has(id) ? undefined : this.findCached(isLast);
    if (known === undefined) return false;
    this.replayCached(known);
    this.onNewFields(id, isLast, known);
    return true;
  }

  protected override onNewFields(id: number, isLast: boolean, known?: DecodedHead): void {
    if (id % 2 === 0) this.fail(CODE.protocolError, "stream_id");
    else if (this.history.wasSkipped(id)) this.fail(CODE.protocolError, "stream_id");
    else if (id <= this.history.last || this.#retirement === "announced") this.late(id);
    else {
      this.history.began(id);
      this.guard.onProgress();
      if (this.vconns.size >= this.#streamsMax)
        this.refuseStream(id, CODE.refusedStream, "streams_max");
      else if (known === undefined && this.deps.fields.isTooLong)
        this.respond(id, FIELDS_TOO_LONG, "fields_too_long");
      else this.serveStream(id, isLast, known);
    }
  }

  /** Starts a stream whose head is `known`, or else is in `deps.fields`. */
  protected serveStream(id: number, isLast: boolean, known?: DecodedHead): void {
    const vconn = this.#takeVconn();
    if (vconn === undefined) {
      this.refuseStream(id, CODE.refusedStream, "connections_max");
      return;
    }
    this.vconns.set(id, vconn);
    const malformed =
      known === undefined ? vconn.open(id, this.deps.fields, isLast) : vconn.openCached(id, known);
    if (malformed === undefined) return;
    this.vconns.delete(id);
    this.#idle.push(vconn); // nothing was delivered to it
    if (malformed === "protocol_unsupported") this.respond(id, NOT_IMPLEMENTED, malformed);
    else this.refuseStream(id, CODE.protocolError, malformed);
  }

  #takeVconn(): ServerVirtualConnection | undefined {
    for (let idle = this.#idle.pop(); idle !== undefined; idle = this.#idle.pop()) {
      if (idle.isReusable) return idle;
    }
    const vconn = new ServerVirtualConnection(this, IGNORE);
    if (!this.#events.onVirtualConnection(vconn)) return undefined;
    this.#all.add(vconn);
    return vconn;
  }

  /** Registers a virtual connection that is dedicated to this stream. */
  protected adopt(id: number, vconn: VirtualConnection): void {
    this.#all.add(vconn);
    this.vconns.set(id, vconn);
  }

  /** Sends a response without a body, and discards the rest of the request. */
  protected respond(id: number, status: number, reason: StreamError): void {
    this.count(reason);
    const at = this.beginBlock(16);
    this.out.endBlock(id, writeStatus(this.out.bytes, at, status), true);
    this.resetStream(id, CODE.noError);
    if (!this.guard.allowsReset()) this.fail(CODE.enhanceYourCalm, "made_you_reset");
  }

  override onIdle(vconn: VirtualConnection): void {
    if (vconn instanceof ServerVirtualConnection && vconn.isReusable) this.#idle.push(vconn);
  }

  override onVconnClosed(vconn: VirtualConnection): void {
    this.#all.delete(vconn);
    const at = this.#idle.indexOf(vconn as ServerVirtualConnection);
    if (at >= 0) this.#idle.splice(at, 1);
  }

  /**
   * Graceful shutdown with two GOAWAY frames (RFC 9113 6.8), so that no stream in transit is lost.
   * The connection closes after its last stream.
   */
  retire(): void {
    if (this.#retirement !== "none" || this.state !== "open") return;
    this.#retirement = "requested";
    this.sendGoaway(STREAM_ID_MAX, CODE.noError);
    this.sendPing();
  }

  /** Like retire(), without waiting for the PINGs' acknowledgements. */
  retireNow(): void {
    this.retire();
    if (this.state === "open" && this.#retirement !== "announced") this.#sendFinalGoaway();
  }

  protected override onPong(): void {
    if (this.#retirement === "requested") {
      this.#retirement = "acknowledged";
      this.sendPing();
    } else if (this.#retirement === "acknowledged") this.#sendFinalGoaway();
  }

  #sendFinalGoaway(): void {
    this.#retirement = "announced";
    this.isRetiring = true;
    this.sendGoaway(this.history.last, CODE.noError);
    this.emptied();
  }

  /** The client is shutting down. Any further requests are still served. */
  protected override onGoaway(): void {
    this.isRetiring = true;
    this.emptied();
  }

  protected override leave(stream: Stream, rest: Uint8Array): void {
    this.#left = { stream, rest };
  }

  protected override ended(reason: CloseReason): void {
    this.#idle.length = 0;
    const idle = [...this.#all].filter((vconn) => vconn.streamId === 0);
    for (const vconn of idle) vconn.died(reason);
    this.#events.onOver(this.#left);
  }
}

const IGNORE = { onOpen() {}, onData() {}, onWritable() {}, onEnd() {}, onClose() {} };
