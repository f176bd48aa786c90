// Gives an HTTP/2 PING its end-to-end meaning (docs/design/mesh-protocol.md). gRPC's keepalive
// relies on it to notice a frozen process. The agent acknowledges a PING once the program at the
// far end of any open stream has shown that it runs:
//
//   program --PING--> agent --`peerCheck`--> agent --empty SETTINGS--> program
//
// A peer must acknowledge SETTINGS (RFC 9113 6.5.3). Unlike PINGs, gRPC servers do not count them
// towards `too_many_pings`.
import type { Timer } from "#agent/base/clock.ts";
import type { StreamTable } from "./stream-table.ts";
import type { Http2Deps } from "./thread-state.ts";
import type { VirtualConnection } from "./virtual-connection.ts";

/**
 * A sign of life stays valid this long. That limits the rate of checks, and the PINGs with which
 * gRPC measures the bandwidth-delay product cause none, because they follow content.
 */
const VALID_MS = 500;
/** Checks are repeated, because a stream may end, retry or resume in another session meanwhile. */
const REPEAT_MS = { min: 250, max: 4_000 };
/** The program's own timeout is unknown. This is gRPC's default. */
const KEEPALIVE_TIMEOUT_MS = 20_000;
/** Further PINGs cause the acknowledgement of the oldest. */
const PINGS_MAX = 16;
const NEVER = Number.POSITIVE_INFINITY;

/** The part of an Http2Connection (connection.ts) that its PingRelay uses. */
interface PingedConnection {
  readonly streams: StreamTable<VirtualConnection>;
  sendAck(payload: Uint8Array): void;
  sendEmptySettings(): void;
  /** Resets a stream whose far end stays silent, while others keep the connection alive. */
  expire(id: number): void;
}

/** A connection creates it at its first PING or check. */
export class PingRelay {
  readonly #connection: PingedConnection;
  readonly #deps: Pick<Http2Deps, "now" | "timers">;
  /** The payloads of unacknowledged PINGs. */
  readonly #pings: Uint8Array[] = [];
  /** Streams with an unanswered check, and when each expires. */
  readonly #silent = new Map<number, number>();
  #timer: Timer | undefined;
  /** The last sign of life from any far end. */
  #farEndMs = -NEVER;
  /** False if the next PING may serve another purpose, and then may have no timeout. */
  #expectsKeepalive = false;
  #isKeepalive = false;
  /** The last reply of this connection's own peer. */
  #peerMs = -NEVER;
  #awaitsPeer = false;

  constructor(connection: PingedConnection, deps: Pick<Http2Deps, "now" | "timers">) {
    this.#connection = connection;
    this.#deps = deps;
  }

  // ---- at the program that pings

  /** Keeps `payload`. */
  onPing(payload: Uint8Array): void {
    const { streams } = this.#connection;
    this.#isKeepalive = this.#expectsKeepalive;
    this.#expectsKeepalive = true;
    if (this.#pings.push(payload) > PINGS_MAX)
      this.#connection.sendAck(this.#pings.shift() as Uint8Array);
    if (streams.size === 0 || this.#deps.now() - this.#farEndMs < VALID_MS) this.#acknowledge();
    else if (this.#pings.length === 1) this.#checkAll(REPEAT_MS.min);
  }

  /** Called when content from a far end is sent to the peer. */
  onContent(): void {
    this.onOtherPurpose();
    this.#onFarEnd();
  }

  /** Called after an event to which programs add a PING: content, RST_STREAM or GOAWAY. */
  onOtherPurpose(): void {
    this.#expectsKeepalive = false;
  }

  #checkAll(repeatMs: number): void {
    const { streams } = this.#connection;
    this.#timer?.cancel();
    if (this.#pings.length > 0)
      for (const id of streams.ids()) this.#silent.set(id, this.#silent.get(id) ?? NEVER);
    for (const [id, dueMs] of this.#silent) this.#check(id, dueMs);
    if (this.#silent.size === 0) this.#acknowledge();
    else
      this.#timer = this.#deps.timers.after(repeatMs, () =>
        this.#checkAll(Math.min(2 * repeatMs, REPEAT_MS.max)),
      );
  }

  #check(id: number, dueMs: number): void {
    const vconn = this.#connection.streams.get(id);
    const isAwaited = this.#pings.length > 0 || dueMs < NEVER;
    if (vconn === undefined || !isAwaited) this.#silent.delete(id);
    else if (dueMs <= this.#deps.now()) this.#connection.expire(id);
    else
      vconn.checkFarEnd(() => {
        this.#silent.delete(id);
        this.#onFarEnd();
      });
  }

  #onFarEnd(): void {
    this.#farEndMs = this.#deps.now();
    if (this.#pings.length === 0) return;
    // The acknowledgement hides the other far ends from the program's own timeout.
    if (this.#isKeepalive)
      for (const [id, dueMs] of this.#silent)
        this.#silent.set(id, Math.min(dueMs, this.#farEndMs + KEEPALIVE_TIMEOUT_MS));
    this.#acknowledge();
  }

  #acknowledge(): void {
    for (const payload of this.#pings.splice(0)) this.#connection.sendAck(payload);
  }

  // ---- at the program that is checked

  /** Implements Multiplexed.checkPeer(). */
  checkPeer(vconn: VirtualConnection, onAlive: () => void): void {
    if (this.#deps.now() - this.#peerMs < VALID_MS) {
      onAlive();
      return;
    }
    vconn.onPeerAlive = onAlive;
    if (!this.#awaitsPeer) this.#connection.sendEmptySettings();
    this.#awaitsPeer = true;
  }

  /** Any input counts, because the acknowledgement may wait behind content. */
  onInput(): void {
    if (!this.#awaitsPeer) return;
    this.#awaitsPeer = false;
    this.#peerMs = this.#deps.now();
    for (const vconn of this.#connection.streams.values()) {
      vconn.onPeerAlive?.();
      vconn.onPeerAlive = undefined;
    }
  }

  stop(): void {
    this.#timer?.cancel();
    this.#pings.length = 0;
    this.#silent.clear();
  }
}
