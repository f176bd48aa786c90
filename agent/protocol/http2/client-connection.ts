// The dialling side of an HTTP/2 connection: lanes on which we ask.
import type { Timer } from "../../base/clock.ts";
import {
  type CloseReason,
  type Stream,
  type StreamHandler,
  UNPROCESSED,
} from "../../base/net/net.ts";
import { ClientVirtualConnection } from "./client-virtual-connection.ts";
import { Http2Connection } from "./connection.ts";
import type { Windows } from "./frames/flow-control.ts";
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

/** What it says of itself. */
export interface ClientOptions {
  readonly settings?: Settings;
  readonly windows?: Windows;
  /** Absent: it trusts that its server is there. */
  readonly pings?: { readonly everyMs: number; readonly pongWithinMs: number } | undefined;
}

export interface ClientEvents {
  /** No more requests may begin on it. */
  onRetired(connection: ClientConnection): void;
  /** Nobody holds a lane of it any more. */
  onEmpty(connection: ClientConnection): void;
  onOver(connection: ClientConnection): void;
}

export class ClientConnection extends Http2Connection {
  override readonly isServer = false;
  readonly #events: ClientEvents;
  readonly #settings: Settings;
  readonly #all = new Set<VirtualConnection>();
  readonly #pings: ClientOptions["pings"];
  /** For the next ping, or its answer. */
  #pingTimer: Timer | undefined;

  constructor(
    deps: Http2Deps,
    events: ClientEvents,
    { settings = SETTINGS, windows, pings }: ClientOptions = {},
  ) {
    super(deps, windows);
    this.#pings = pings;
    this.#events = events;
    this.#settings = settings;
  }

  connecting(stream: Stream): void {
    this.stream = stream;
  }

  /** Lanes in use and idle. */
  get vconnCount(): number {
    return this.#all.size;
  }

  get isConnecting(): boolean {
    return this.state === "connecting";
  }

  /** A lane: onOpen or onClose(connect_failed) follows. */
  dial(handler: StreamHandler): Stream {
    return this.adopt(new ClientVirtualConnection(this, handler));
  }

  /** The same of a lane made for it. */
  adopt(vconn: VirtualConnection): Stream {
    this.#all.add(vconn);
    if (this.state === "open") this.soon(() => vconn.opened());
    return vconn;
  }

  /** Does the app take requests that become tunnels (RFC 8441 3); undefined: it has not said anything yet. */
  get offersTunnels(): boolean | undefined {
    return this.hasSettings ? this.peer.offersTunnels : undefined;
  }

  override get mayOpen(): boolean {
    return !this.isRetiring && this.vconns.size < this.peer.streamsMax;
  }

  override open(vconn: VirtualConnection): number {
    const { last } = this.history;
    const id = last === 0 ? 1 : last + 2;
    this.history.began(id);
    this.vconns.set(id, vconn);
    if (id >= STREAM_ID_MAX - 1) this.#retire();
    return id;
  }

  override onOpen(stream: Stream): void {
    if (this.state !== "connecting") return;
    this.out.preface(PREFACE);
    this.start(stream, this.#settings);
    for (const vconn of [...this.#all]) vconn.opened();
    this.#pingLater();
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

  /** The head of an answer. */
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

  protected override onPong(): void {
    if (this.#pings === undefined) return;
    this.#pingTimer?.cancel();
    this.#pingLater();
  }

  /** Streams above `last` were not begun by the server: they may be asked again elsewhere (RFC 9113 6.8). */
  protected override onGoaway(last: number): void {
    this.#retire();
    for (const id of this.vconns.ids()) {
      if (id <= last) continue;
      const vconn = this.vconns.get(id);
      this.vconns.delete(id);
      this.history.wasReset(id); // what is said of it all the same is nobody's
      vconn?.died(NOT_BEGUN);
    }
    this.emptied();
  }

  #retire(): void {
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
    // Of what an open lane holds without a stream, nothing has left.
    for (const vconn of [...this.#all])
      if (vconn.streamId === 0) vconn.died(vconn.isOpen ? NOT_BEGUN : reason);
  }
}
