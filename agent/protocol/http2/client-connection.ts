// The client side of an HTTP/2 connection. It provides virtual connections on which we send
// requests.
import { assert } from "#agent/base/assert.ts";
import type { Timer } from "#agent/base/clock.ts";
import {
  type CloseReason,
  type Stream,
  type StreamHandler,
  UNPROCESSED,
} from "#agent/base/net/net.ts";
import { ClientVirtualConnection } from "./client-virtual-connection.ts";
import { Http2Connection } from "./connection.ts";
import type { Windows } from "./flow-control/window-sizes.ts";
import { CODE, PREFACE, SETTING, STREAM_ID_MAX } from "./frames/frame.ts";
import { GracefulClose } from "./graceful-close.ts";
import { FIELD_BYTES_MAX } from "./hpack/field-list.ts";
import type { Http2Deps } from "./thread-state.ts";
import type { VirtualConnection } from "./virtual-connection.ts";

const SETTINGS = [
  [SETTING.enablePush, 0],
  [SETTING.maxHeaderListSize, FIELD_BYTES_MAX],
] as const;

const NOT_BEGUN = { is: "failed", code: UNPROCESSED } as const;

type Settings = readonly (readonly [number, number])[];

/** The settings, windows and keepalive of a client connection. */
export interface ClientOptions {
  readonly settings?: Settings;
  readonly windows?: Windows;
  /** Keepalive pings. If absent, none are sent. */
  readonly pings?: { readonly everyMs: number; readonly pongWithinMs: number } | undefined;
  /** The resets after which the connection leaves its pool. If absent, none are counted. */
  readonly resetsMax?: number;
  /** See Http2Options. */
  readonly awaitsSettings?: true | undefined;
}

export interface ClientEvents {
  /** The pool must not use the connection for new requests. May be called repeatedly. */
  onRetired(connection: ClientConnection): void;
  /** The connection has no virtual connections left. */
  onEmpty(connection: ClientConnection): void;
  onOver(connection: ClientConnection): void;
}

export class ClientConnection extends Http2Connection {
  override readonly isServer = false;
  readonly #events: ClientEvents;
  readonly #settings: Settings;
  readonly #all = new Set<VirtualConnection>();
  readonly #pings: ClientOptions["pings"];
  #awaitsSettings: boolean;
  #resetsLeft: number | undefined;
  /** Timer for the next ping, or for its acknowledgement. */
  #pingTimer: Timer | undefined;

  constructor(
    deps: Http2Deps,
    events: ClientEvents,
    { settings = SETTINGS, windows, pings, awaitsSettings, resetsMax }: ClientOptions = {},
  ) {
    super(deps, windows);
    this.#pings = pings;
    this.#resetsLeft = resetsMax;
    this.#awaitsSettings = awaitsSettings === true;
    this.#events = events;
    this.#settings = settings;
  }

  connecting(stream: Stream): void {
    this.stream = stream;
  }

  /** Number of virtual connections, both in use and idle. */
  get vconnCount(): number {
    return this.#all.size;
  }

  /** True if the server's limit could make a further request wait for the others to end. */
  get isAtStreamLimit(): boolean {
    // A limit of 0 asks for a pause, which further connections would not end.
    return this.peer.streamsMax > 0 && this.#all.size >= this.peer.streamsMax;
  }

  /** Assumes the limit of another connection to the same server, until the server sends one. */
  inheritStreamLimit(other: ClientConnection): void {
    this.peer.streamsMax = Math.min(this.peer.streamsMax, other.peer.streamsMax || Infinity);
  }

  get isConnecting(): boolean {
    return this.state === "connecting";
  }

  /** Creates a virtual connection. Its handler later gets onOpen or onClose(connect_failed). */
  dial(handler: StreamHandler): Stream {
    return this.adopt(new ClientVirtualConnection(this, handler));
  }

  /** Like dial(), for a virtual connection that the caller has created. */
  adopt(vconn: VirtualConnection): Stream {
    this.#all.add(vconn);
    if (this.state === "open" && !this.#awaitsSettings) this.soon(() => vconn.opened());
    return vconn;
  }

  /**
   * True if the server supports extended CONNECT (RFC 8441 3). Undefined until its SETTINGS have
   * arrived.
   */
  get offersTunnels(): boolean | undefined {
    return this.hasSettings ? this.peer.offersTunnels : undefined;
  }

  override get mayOpen(): boolean {
    return !this.isRetiring && this.vconns.size < this.peer.streamsMax;
  }

  override open(vconn: VirtualConnection): number {
    assert(this.mayOpen, "a stream opens only within the peer's limit, and before a GOAWAY");
    const { last } = this.history;
    const id = last === 0 ? 1 : last + 2;
    this.history.began(id);
    this.vconns.set(id, vconn);
    if (id >= STREAM_ID_MAX - 1) this.retire();
    return id;
  }

  override onOpen(stream: Stream): void {
    if (this.state !== "connecting") return;
    this.out.preface(PREFACE);
    this.start(stream, this.#settings);
    if (!this.#awaitsSettings) this.#openAll();
    this.#pingLater();
  }

  protected override onSettings(bytes: Uint8Array, start: number, end: number): void {
    super.onSettings(bytes, start, end);
    if (!this.#awaitsSettings) return;
    this.#awaitsSettings = false;
    this.soon(() => this.#openAll());
  }

  #openAll(): void {
    for (const vconn of [...this.#all]) vconn.opened();
  }

  #pingLater(): void {
    const pings = this.#pings;
    if (pings === undefined || this.state !== "open") return;
    const { timers } = this.deps;
    this.#pingTimer = timers.after(pings.everyMs, () => {
      if (this.state !== "open") return;
      this.sendPing();
      this.#pingTimer = timers.after(pings.pongWithinMs, () => this.cut());
    });
  }

  protected override isIdle(id: number): boolean {
    return id % 2 === 0 || id > this.history.last;
  }

  /** Handles a response head from the cache of decoded heads. */
  protected override takeCached(id: number, isLast: boolean): boolean {
    const vconn = this.vconns.get(id);
    const known = vconn instanceof ClientVirtualConnection ? this.findCached(isLast) : undefined;
    if (known === undefined || !(vconn instanceof ClientVirtualConnection) || !vconn.awaits(known))
      return false;
    this.replayCached(known);
    vconn.receiveKnown(known);
    return true;
  }

  protected override onNewFields(id: number): void {
    if (this.isIdle(id)) this.fail(CODE.protocolError, "stream_id");
    else this.late(id);
  }

  override resetStream(id: number, code: number): void {
    super.resetStream(id, code);
    if (this.#resetsLeft !== undefined && --this.#resetsLeft === 0) this.#events.onRetired(this);
  }

  protected override onReset(id: number, code: number): void {
    // ztunnel replies so to content that crossed its own reset, and counts it against the connection.
    if (code === CODE.streamClosed && this.#resetsLeft !== undefined) this.#events.onRetired(this);
    super.onReset(id, code);
  }

  protected override onPong(): void {
    if (this.#pings === undefined) return;
    this.#pingTimer?.cancel();
    this.#pingLater();
  }

  /**
   * Handles GOAWAY. The server has not processed streams above `last`, so they may be retried
   * elsewhere (RFC 9113 6.8).
   */
  protected override onGoaway(last: number): void {
    this.pingRelay.onOtherPurpose();
    this.retire();
    for (const id of this.vconns.ids()) {
      if (id <= last) continue;
      const vconn = this.vconns.get(id);
      this.vconns.delete(id);
      this.history.wasReset(id); // ignore any further frames for it
      vconn?.died(NOT_BEGUN);
    }
    this.emptied();
  }

  onSilence(): void {
    this.retire();
    for (const vconn of [...this.#all]) if (vconn.isOpen) vconn.handler.onSilence?.(vconn);
  }

  /** Opens no more streams. */
  retire(): void {
    if (this.isRetiring) return;
    this.isRetiring = true;
    this.#events.onRetired(this);
  }

  protected override leave(stream: Stream, rest: Uint8Array): void {
    new GracefulClose(stream, rest, this.deps.timers);
  }

  override onVconnClosed(vconn: VirtualConnection): void {
    if (this.#all.delete(vconn) && this.#all.size === 0) this.#events.onEmpty(this);
  }

  protected override ended(reason: CloseReason): void {
    this.#pingTimer?.cancel();
    this.#events.onOver(this);
    // An open virtual connection without a stream has sent nothing, so its request is unprocessed.
    for (const vconn of [...this.#all])
      if (vconn.streamId === 0) vconn.died(vconn.isOpen ? NOT_BEGUN : reason);
  }
}
