// Carries bytes between two streams without looking at them: opaque TCP, and what an Upgrade became. Each direction holds at most
// what one event brought; its source is paused until that is gone. The end of one direction is passed on, and the other stays open.

import { type CloseReason, type DialTarget, elsewhereOf, type Stream } from "../../base/net/net.ts";
import type { MovedRelay, MovedSide } from "../../base/net/relay-state.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { dueAfter } from "./config.ts";
import type { MovableConnection, OpenConnection } from "./open-connections.ts";
import { RelaySide, type SideEvents } from "./relay-side.ts";
import type { FirstWord } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";
import { dialGreeting, type Greets } from "./upstream-preamble.ts";

export interface ConnectionLife {
  /** Without a byte; 0: as long as it likes. */
  readonly tcpIdleTimeoutMs?: number | undefined;
  readonly maxConnectionMs?: number | undefined;
}

export interface RelayHooks {
  /** Last call, also when it has moved. */
  ended(relay: Relay): void;
  /** See MovedRelay.facts. Absent: it cannot move. */
  facts?: (() => unknown) | undefined;
  /** The shared slot that counts it under `maxConnections`. */
  readonly limitSlot?: number | undefined;
  /** The dial came to nothing: where to try next, or undefined. */
  connectFailed?(code: string): DialTarget | undefined;
  connected?(): void;
  /** Bytes taken from downstream, and bytes meant for it: as they come, so that a long life shows in the metrics. */
  moved?(receivedBytes: number, sentBytes: number): void;
  /** Once: whose the first byte was. */
  spoke?: FirstWord | undefined;
  /** The dial under way goes to a host that is down. */
  isHopeless?(): boolean;
  /** Nothing more comes from upstream, though its connection looks alive. */
  isLost?(): boolean;
  /** A snapshot replaced the one it began with; false: it must go. */
  mayStay?(): boolean;
  /** Bytes that endpoints receive before those of the client. */
  readonly greets?: Greets | undefined;
  /** Of the way it takes. Absent: the agent's idle timeout, and no bound. */
  readonly life?: ConnectionLife;
}

/** A relay that comes from another thread or process, with its two streams. */
export interface Restored {
  readonly moved: MovedRelay;
  readonly down: Stream;
  readonly up: Stream;
}

/** What an access record tells of a relay. */
export type Carried = Pick<Relay, "flags" | "receivedBytes" | "sentBytes"> & {
  readonly hasMoved?: boolean;
  readonly localEnd?: string | undefined;
};

/** Of a parked relay that does not go on. */
export const carriedBy = ({ down, up }: MovedRelay): Carried => ({
  flags: "-",
  receivedBytes: up.sentBytes,
  sentBytes: down.sentBytes,
});

export class Relay implements OpenConnection, MovableConnection, SideEvents {
  openAt = -1;
  readonly #context: ThreadContext;
  readonly #hooks: RelayHooks;
  readonly #down: RelaySide;
  readonly #up: RelaySide;
  readonly #deadline: Deadline;
  #activeMs: number;
  #startMs: number;
  #connectDueMs = Number.POSITIVE_INFINITY;
  #connectTimeoutMs = 0;
  #dialled: DialTarget | undefined;
  #isOver = false;
  #hasSpoken = false;
  /** It is over here, and goes on elsewhere. */
  hasMoved = false;
  /** How it ended, as an Envoy response flag. */
  flags = "-";
  /** Why the last dial came to nothing. */
  transportFailure: string | undefined;
  /** Our end of the upstream connection. Undefined: it did not open here, or no log asks for it. */
  localEnd: string | undefined;

  constructor(downstream: Stream, context: ThreadContext, hooks: RelayHooks) {
    this.#context = context;
    this.#hooks = hooks;
    this.#down = new RelaySide(this, context);
    this.#up = new RelaySide(this, context);
    this.#activeMs = context.nowMs();
    this.#deadline = context.deadline(() => this.#runDeadline());
    this.#startMs = this.#activeMs;
    this.#deadline.set(Math.min(this.#idleDueMs, this.#overDueMs));
    context.admit(this);
    this.#down.take(downstream);
    context.moves?.opened();
  }

  get #overDueMs(): number {
    return dueAfter(this.#startMs, this.#hooks.life?.maxConnectionMs ?? 0);
  }

  get #idleDueMs(): number {
    const { config } = this.#context;
    return dueAfter(this.#activeMs, this.#hooks.life?.tcpIdleTimeoutMs ?? config.tcpIdleTimeoutMs);
  }

  /** Bytes from downstream, and bytes to it. */
  get receivedBytes(): number {
    return this.#up.sentBytes;
  }
  get sentBytes(): number {
    return this.#down.sentBytes;
  }

  dial(target: DialTarget, connectTimeoutMs: number): void {
    this.#dialled = target;
    this.#connectTimeoutMs = connectTimeoutMs;
    this.#connectDueMs = this.#context.nowMs() + connectTimeoutMs;
    if (this.#connectDueMs < this.#deadline.atMs) this.#deadline.set(this.#connectDueMs);
    const { network } = this.#context.deps;
    this.#up.stream = dialGreeting(network, target, this.#hooks.greets, this.#up);
  }

  /** An upstream that is connected already. */
  adopt(upstream: Stream): void {
    this.#up.take(upstream);
  }

  /** Continues where the record ends. */
  restore({ moved, up }: Restored): void {
    const nowMs = this.#context.nowMs();
    this.#startMs = nowMs - moved.ageMs;
    this.#activeMs = nowMs - moved.idleMs;
    this.#deadline.set(Math.min(this.#idleDueMs, this.#overDueMs));
    this.#hasSpoken = moved.down.sentBytes + moved.up.sentBytes > 0;
    if (this.#hasSpoken) this.#context.heard(this);
    this.#up.take(up);
    this.#down.restore(moved.down, moved.up);
    this.#up.restore(moved.up, moved.down);
  }

  get movable(): MovableConnection {
    return this;
  }

  get ageMs(): number {
    return this.#context.nowMs() - this.#startMs;
  }

  /** Two links cannot move together: the peer of the second may decline when the first has paused. */
  get canMove(): boolean {
    const [down, up] = [this.#down, this.#up];
    if (this.#isOver || this.#hooks.facts === undefined || (down.isLink && up.isLink)) return false;
    if (this.#context.moves?.isStranded !== false) return false;
    return down.movable !== undefined && up.movable !== undefined;
  }

  move(): void {
    if (this.canMove && this.#down.movable?.prepareMove() && this.#up.movable?.prepareMove())
      this.park();
  }

  park(): void {
    const [down, up] = [this.#down.movable, this.#up.movable];
    const { moves, shares, open } = this.#context;
    if (down === undefined || up === undefined || moves === undefined) {
      this.cut();
      return;
    }
    const moved = this.#record(this.#down.moveOut(down), this.#up.moveOut(up));
    const slots = shares.slotsOf(open.callerOf(this)).concat(this.#hooks.limitSlot ?? []);
    this.hasMoved = true;
    this.#over();
    moves.park({ ...moved, slots });
  }

  describeKept(): MovedRelay | "later" | "never" {
    if (!this.canMove) return this.#connectDueMs < Number.POSITIVE_INFINITY ? "later" : "never";
    const [down, up] = [this.#down.describeKept(), this.#up.describeKept()];
    if (down === "never" || up === "never") return "never";
    return down === "later" || up === "later" ? "later" : this.#record(down, up);
  }

  markKept(): void {
    this.#down.movable?.markKept();
    this.#up.movable?.markKept();
  }

  #record(down: MovedSide, up: MovedSide): MovedRelay {
    const idleMs = this.#context.nowMs() - this.#activeMs;
    return { down, up, ageMs: this.ageMs, idleMs, facts: this.#hooks.facts?.() };
  }

  otherThan(side: RelaySide): RelaySide {
    return side === this.#down ? this.#up : this.#down;
  }

  sendUp(bytes: Uint8Array, start: number, end: number): void {
    if (end > start) this.carry(this.#down, bytes, start, end);
  }

  sendDown(bytes: Uint8Array, start: number, end: number): void {
    if (end > start) this.carry(this.#up, bytes, start, end);
  }

  /** Downstream has got so many bytes past the relay. */
  notePreface(bytes: number): void {
    this.#down.sentBytes += bytes;
    this.#hasSpoken = true;
    this.#context.heard(this);
  }

  downstreamEnded(): void {
    this.#down.hasEnded = true;
    this.passEnd(this.#down);
  }

  upstreamOpened(side: RelaySide): void {
    if (this.#isOver) return;
    this.#connectDueMs = Number.POSITIVE_INFINITY;
    if (this.#context.deps.accessLog.readsLocalEnds) this.localEnd = side.stream?.localEnd;
    this.#hooks.connected?.();
    this.flush(side);
  }

  carry(from: RelaySide, bytes: Uint8Array, start: number, end: number): void {
    if (this.#isOver) return;
    this.#activeMs = this.#context.nowMs();
    const to = from === this.#down ? this.#up : this.#down;
    if (!this.#hasSpoken) {
      this.#hasSpoken = true;
      this.#context.heard(this);
      this.#hooks.spoke?.(from === this.#down ? "client" : "server");
    }
    to.sentBytes += end - start;
    if (to === this.#up) this.#hooks.moved?.(end - start, 0);
    else this.#hooks.moved?.(0, end - start);
    const stream = to.isConnected ? to.stream : undefined;
    if (!to.outbox.send(stream, bytes, start, end)) from.pause();
  }

  flush(side: RelaySide): void {
    if (this.#isOver || side.stream === undefined || !side.isConnected) return;
    if (side.outbox.unsentBytes > 0) this.#activeMs = this.#context.nowMs();
    if (!side.outbox.flush(side.stream)) return;
    const from = side === this.#down ? this.#up : this.#down;
    if (from.hasEnded) this.passEnd(from);
    else from.resume();
  }

  passEnd(from: RelaySide): void {
    const to = from === this.#down ? this.#up : this.#down;
    if (this.#isOver || to.isEnding || !to.isConnected || to.outbox.unsentBytes > 0) return;
    to.isEnding = true;
    to.stream?.endWrite();
    if (from.isEnding && to.hasEnded) this.#closeBoth();
  }

  sideClosed(side: RelaySide, reason: CloseReason): void {
    if (this.#isOver) return;
    if (reason.is === "connect_failed") this.#connectFailed(reason.code);
    else if (reason.is === "ended") {
      const other = side === this.#down ? this.#up : this.#down;
      side.hasEnded = true;
      side.isConnected = false;
      if (other.outbox.unsentBytes > 0 || !other.isEnding) this.passEnd(side);
      if (other.outbox.unsentBytes === 0) this.#closeBoth();
    } else this.cut();
  }

  #connectFailed(code: string): void {
    const elsewhere = this.#dialled && elsewhereOf(this.#dialled, code);
    if (elsewhere !== undefined) {
      this.dial(elsewhere, this.#connectTimeoutMs);
      return;
    }
    this.transportFailure = code;
    this.#context.countConnectFailure(code);
    this.#connectDueMs = Number.POSITIVE_INFINITY;
    const next = this.#hooks.connectFailed?.(code);
    if (next === undefined) {
      this.flags = "UF";
      this.cut();
    } else this.dial(next, this.#connectTimeoutMs);
  }

  #runDeadline(): void {
    const nowMs = this.#context.nowMs();
    if (this.#connectDueMs <= nowMs) {
      this.#up.stream?.close();
      this.#connectFailed("ETIMEDOUT");
    } else if (this.#idleDueMs <= nowMs || this.#overDueMs <= nowMs) {
      this.flags = this.#overDueMs <= nowMs ? "DT" : "SI";
      this.cut();
    }
    if (this.#isOver) return;
    this.#deadline.set(Math.min(this.#connectDueMs, this.#idleDueMs, this.#overDueMs));
  }

  #closeBoth(): void {
    this.#down.stream?.close();
    this.#up.stream?.close();
    this.#over();
  }

  /** A dial to a host that is down need not wait for its timeout. */
  hostsChanged(): void {
    const isDialling = this.#connectDueMs < Number.POSITIVE_INFINITY && !this.#up.isConnected;
    if (!this.#isOver && this.#hooks.isLost?.() === true) {
      this.flags = "UF";
      this.cut();
    }
    if (this.#isOver || !isDialling || this.#hooks.isHopeless?.() !== true) return;
    this.#up.stream?.close();
    this.#connectFailed("host_down");
  }

  drain(): void {} // an opaque connection has no end we know of; the drain's deadline cuts it

  reconsider(): void {
    if (this.#hooks.mayStay?.() === false) this.cut();
  }

  endIdle(): number {
    return Number.POSITIVE_INFINITY;
  }

  cut(): void {
    if (this.#isOver) return;
    this.#down.stream?.reset();
    this.#up.stream?.reset();
    this.#over();
  }

  #over(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#down.outbox.clear();
    this.#up.outbox.clear();
    this.#deadline.cancel();
    this.#context.dismiss(this);
    this.#context.moves?.ended(this);
    this.#hooks.ended(this);
  }
}
