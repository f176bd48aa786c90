// Relays bytes between two streams without inspecting them: opaque TCP, and HTTP connections after
// an Upgrade. For backpressure, each direction buffers at most the bytes of one event and pauses
// its source until they are sent. A half-close is propagated, and the other direction stays open.

import { mirrorSilence } from "#agent/base/net/liveness.ts";
import {
  type CloseReason,
  type DialTarget,
  fallbackTargetOf,
  hasMark,
  hasUnread,
  type Stream,
  UNPROCESSED,
} from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { DENIED_BY_PEER_FLAG } from "#agent/contracts/health/call-outcome.ts";
import { type MovedRelay, type MovedSide, movableOf } from "#agent/contracts/mesh/relay-state.ts";
import type { ResponseCounters } from "#agent/observe/metrics/request-metrics.ts";
import { dueAfter } from "./config.ts";
import { LateRelayReset } from "./late-reset.ts";
import type { ChangeOf, MovableConnection, OpenConnection } from "./open-connections.ts";
import { RelaySide, type SideEvents } from "./relay-side.ts";
import { ResponseTimer } from "./response-timer.ts";
import type { OnFirstByte } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";
import { dialWithPreamble, type PreambleBytes } from "./upstream-preamble.ts";

export interface ConnectionTimeouts {
  /** Idle timeout. 0 disables it. */
  readonly tcpIdleTimeoutMs?: number | undefined;
  readonly maxConnectionMs?: number | undefined;
}

export interface RelayHooks {
  /** The last hook to be called, also if the relay moved to another process. */
  ended(relay: Relay): void;
  /** See MovedRelay.facts. If absent, the relay cannot move. */
  facts?: (() => unknown) | undefined;
  /** The shared slot that counts this relay against `maxConnections`. */
  readonly limitSlot?: number | undefined;
  /**
   * Called when a dial fails, or with UNPROCESSED after connected(): see retainForFailover().
   * After "later", the owner calls dial() or cut().
   * Returns the next target to try, or undefined to give up.
   */
  connectFailed?(code: string): DialTarget | "later" | undefined;
  connected?(): void;
  /**
   * Reports bytes from and to downstream as they pass, so that long-lived connections show in the
   * metrics.
   */
  onBytes?(receivedBytes: number, sentBytes: number): void;
  /** Undefined for an upgraded HTTP connection, and until an endpoint is connected. */
  readonly responses?: ResponseCounters | undefined;
  /** Called once, with the side that sent the first byte. */
  onFirstByte?: OnFirstByte | undefined;
  /** True if the pending dial goes to a host that is down. */
  isTargetDown?(): boolean;
  /** True if the upstream is dead, although its connection looks open. */
  isLost?(): boolean;
  /** Called after a snapshot change. Returning false closes the relay. */
  reauthorize?(): boolean;
  /** Its authorization can end without a snapshot change, so each scan for idle connections repeats it. */
  readonly canExpire?: boolean;
  /** Called after a snapshot change, if the relay stays authorized. */
  onSnapshotChanged?(): void;
  /** Renews the entry in the call record, for a connection that no authorization records. */
  recordOpen?(): void;
  /** Bytes sent to the endpoint before the client's bytes. */
  readonly preamble?: PreambleBytes | undefined;
  /**
   * Timeouts of the chosen route. If absent, the agent's idle timeout applies and the duration is
   * unlimited.
   */
  readonly timeouts?: ConnectionTimeouts | undefined;
}

/** A relay received from another thread or process, with its two streams. */
export interface RestoredRelay {
  readonly moved: MovedRelay;
  readonly down: Stream;
  readonly up: Stream;
}

/** The fields of a relay that go into an access log record. */
export type RelayStats = Pick<Relay, "flags" | "receivedBytes" | "sentBytes"> & {
  readonly hasMoved?: boolean;
  readonly localEnd?: string | undefined;
};

/** Returns the stats of a parked relay that cannot be restored. */
export const relayStatsOf = ({ down, up }: MovedRelay): RelayStats => ({
  flags: "-",
  receivedBytes: up.sentBytes,
  sentBytes: down.sentBytes,
});

export class Relay implements OpenConnection, MovableConnection, SideEvents {
  openIndex = -1;
  readonly #context: ThreadContext;
  readonly #hooks: RelayHooks;
  readonly #down: RelaySide;
  readonly #up: RelaySide;
  readonly #deadline: Deadline;
  readonly #responseTimer = new ResponseTimer();
  #activeMs: number;
  #startMs: number;
  #connectDueMs = Number.POSITIVE_INFINITY;
  #connectTimeoutMs = 0;
  #dialled: DialTarget | undefined;
  #isDone = false;
  #hasData = false;
  /** True if the relay ended here and continues in another process. */
  hasMoved = false;
  /** How the relay ended, as an Envoy response flag. */
  flags = "-";
  /** Why the last dial failed. */
  transportFailure: string | undefined;
  /**
   * Local address of the upstream connection. Undefined if it was not opened here, or if no log
   * format uses it.
   */
  localEnd: string | undefined;

  constructor(downstream: Stream, context: ThreadContext, hooks: RelayHooks) {
    this.#context = context;
    this.#hooks = hooks;
    this.#down = new RelaySide(this, context);
    this.#up = new RelaySide(this, context);
    this.#activeMs = context.nowMs();
    this.#deadline = context.deadline(() => this.#runDeadline());
    this.#startMs = this.#activeMs;
    this.#deadline.set(Math.min(this.#idleDueMs, this.#maxDurationDueMs));
    context.admit(this);
    this.#down.take(downstream);
    context.moves?.opened();
  }

  get hasUnread(): boolean {
    return [this.#down, this.#up].some(({ stream }) => stream !== undefined && hasUnread(stream));
  }

  get #maxDurationDueMs(): number {
    return dueAfter(this.#startMs, this.#hooks.timeouts?.maxConnectionMs ?? 0);
  }

  get #idleDueMs(): number {
    const { config } = this.#context;
    return dueAfter(
      this.#activeMs,
      this.#hooks.timeouts?.tcpIdleTimeoutMs ?? config.tcpIdleTimeoutMs,
    );
  }

  /** Bytes received from downstream; sentBytes counts those sent to it. */
  get receivedBytes(): number {
    return this.#up.sentBytes;
  }
  get sentBytes(): number {
    return this.#down.sentBytes;
  }

  get hasUpstreamEnded(): boolean {
    return this.#up.hasEnded;
  }

  dial(target: DialTarget, connectTimeoutMs: number): void {
    this.#dialled = target;
    this.#connectTimeoutMs = connectTimeoutMs;
    this.#connectDueMs = this.#context.nowMs() + connectTimeoutMs;
    if (this.#connectDueMs < this.#deadline.atMs) this.#deadline.set(this.#connectDueMs);
    const { network } = this.#context.deps;
    this.#up.stream = dialWithPreamble(network, target, this.#hooks.preamble, this.#up);
  }

  /**
   * Retains the client's first bytes, so that another endpoint can get them if the peer's agent
   * cannot reach its app. Call it before dial().
   */
  retainForFailover(): void {
    this.#up.sendBuffer.retain(this.#context.config.replayBytesMax);
    this.#up.sendBuffer.waitAtLimit();
  }

  /** Uses an upstream that is already connected. */
  adopt(upstream: Stream): void {
    this.#up.take(upstream);
  }

  /** Resumes the relay from its saved state. */
  restore({ moved, up }: RestoredRelay): void {
    const nowMs = this.#context.nowMs();
    this.#startMs = nowMs - moved.ageMs;
    this.#activeMs = nowMs - moved.idleMs;
    this.#deadline.set(Math.min(this.#idleDueMs, this.#maxDurationDueMs));
    this.#hasData = moved.down.sentBytes + moved.up.sentBytes > 0;
    if (this.#hasData) this.#context.markActive(this);
    if (moved.isAwaitingResponse === true) this.#awaitResponse(0);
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

  /**
   * A relay with two resumable streams cannot move, because the second peer may decline after the
   * first has paused.
   */
  get isMovable(): boolean {
    const [down, up] = [this.#down, this.#up];
    if (this.#isDone || this.#hooks.facts === undefined || (down.isResumable && up.isResumable))
      return false;
    return down.movable !== undefined && up.movable !== undefined;
  }

  get canMove(): boolean {
    return this.#context.moves?.isStranded === false && this.isMovable;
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
    this.#finish();
    moves.park({ ...moved, slots });
  }

  describeKept(): MovedRelay | "later" | "never" {
    if (!this.canMove) return this.#connectDueMs < Number.POSITIVE_INFINITY ? "later" : "never";
    const [down, up] = [this.#down.describeKept(), this.#up.describeKept()];
    if (down === "never" || up === "never") return "never";
    return down === "later" || up === "later" ? "later" : this.#record(down, up);
  }

  markKept(): void {
    this.#down.movable?.markCheckpointed();
    this.#up.movable?.markCheckpointed();
  }

  #record(down: MovedSide, up: MovedSide): MovedRelay {
    const idleMs = this.#context.nowMs() - this.#activeMs;
    const isAwaitingResponse = this.#responseTimer.isWaiting;
    return {
      down,
      up,
      ageMs: this.ageMs,
      idleMs,
      isAwaitingResponse,
      facts: this.#hooks.facts?.(),
    };
  }

  otherThan(side: RelaySide): RelaySide {
    return side === this.#down ? this.#up : this.#down;
  }

  sendUp(bytes: Uint8Array, start: number, end: number): void {
    if (end > start) this.forward(this.#down, bytes, start, end);
  }

  sendDown(bytes: Uint8Array, start: number, end: number): void {
    if (end > start) this.forward(this.#up, bytes, start, end);
  }

  downstreamEnded(): void {
    this.#down.hasEnded = true;
    this.passEnd(this.#down);
  }

  upstreamOpened(side: RelaySide): void {
    if (this.#isDone) return;
    this.#connectDueMs = Number.POSITIVE_INFINITY;
    if (this.#context.deps.accessLog.readsLocalAddresses) this.localEnd = side.stream?.localEnd;
    this.#hooks.connected?.();
    this.flush(side);
  }

  forward(from: RelaySide, bytes: Uint8Array, start: number, end: number): void {
    if (this.#isDone) return;
    this.#activeMs = this.#context.nowMs();
    const to = from === this.#down ? this.#up : this.#down;
    if (!this.#hasData) {
      this.#hasData = true;
      this.#context.markActive(this);
      this.#hooks.onFirstByte?.(from === this.#down ? "client" : "server");
    }
    to.sentBytes += end - start;
    if (to === this.#up) {
      this.#hooks.onBytes?.(end - start, 0);
      this.#awaitResponse(end - start);
    } else {
      this.#hooks.onBytes?.(0, end - start);
      this.#responseTimer.onServerBytes(this.#activeMs, end - start, this.#hooks.responses);
      if (from.sendBuffer.isRetaining) from.sendBuffer.stopRetaining(); // the app has replied
    }
    const stream = to.isConnected ? to.stream : undefined;
    if (!to.sendBuffer.send(stream, bytes, start, end)) from.pause();
  }

  /** A response leaves the deadline set, so a busy connection moves it only once a second. */
  #awaitResponse(requestBytes: number): void {
    const timer = this.#responseTimer;
    timer.onClientBytes(this.#activeMs, requestBytes);
    if (timer.pollDueMs < this.#deadline.atMs) this.#deadline.set(timer.pollDueMs);
  }

  #pollResponse(nowMs: number): void {
    const { responses } = this.#hooks;
    const { stream, isConnected, hasEnded } = this.#up;
    // A response may be waiting behind the bytes that the client has not read.
    const isClientSlow = this.#down.sendBuffer.unsentBytes > 0;
    if (responses === undefined || !isConnected || hasEnded || isClientSlow)
      this.#responseTimer.stopPolling();
    else this.#responseTimer.poll(nowMs, this.ageMs, stream?.socket, responses);
  }

  flush(side: RelaySide): void {
    if (this.#isDone || side.stream === undefined || !side.isConnected) return;
    if (side.sendBuffer.unsentBytes > 0) this.#activeMs = this.#context.nowMs();
    if (!side.sendBuffer.flush(side.stream)) return;
    const from = side === this.#down ? this.#up : this.#down;
    if (from.hasEnded) this.passEnd(from);
    else from.resume();
  }

  passEnd(from: RelaySide): void {
    const to = from === this.#down ? this.#up : this.#down;
    if (this.#isDone || to.isEnding || !to.isConnected || to.sendBuffer.unsentBytes > 0) return;
    to.isEnding = true;
    const isLast = from.isEnding && to.hasEnded;
    if (!isLast || to.stream?.socket === undefined) to.stream?.endWrite(); // close(2) sends the FIN too
    if (isLast) this.#closeBoth();
  }

  sideClosed(side: RelaySide, reason: CloseReason): void {
    if (this.#isDone) return;
    if (reason.is === "connect_failed") this.#connectFailed(reason.code);
    else if (reason.is === "ended") {
      const other = side === this.#down ? this.#up : this.#down;
      side.hasEnded = true;
      side.isConnected = false;
      if (other.sendBuffer.unsentBytes > 0 || !other.isEnding) this.passEnd(side);
      if (other.sendBuffer.unsentBytes === 0) this.#closeBoth();
    } else if (reason.code === UNPROCESSED && side.sendBuffer.isRetaining) {
      side.disconnect();
      this.#connectFailed(reason.code);
    } else this.#passReset(side, reason.code);
  }

  /** Their sender has seen the bytes before its reset acknowledged, so the reset waits for them. */
  #passReset(from: RelaySide, code: string): void {
    if (from === this.#up && this.sentBytes === 0 && hasMark(from.stream, MARK.clientError))
      this.flags = DENIED_BY_PEER_FLAG;
    if (code === UNPROCESSED) this.flags = "UF";
    else if (from === this.#up && !from.hasEnded && !this.#down.hasEnded)
      this.#hooks.responses?.wasReset();
    // Only a socket or a mesh stream has delivered all bytes before its reset.
    const isReset =
      movableOf(from.stream) !== undefined &&
      (code === "ECONNRESET" || code === "EPIPE") &&
      from.stream?.agent?.isSessionGone !== true;
    const { stream } = this.otherThan(from);
    // A program that is blocked in a write would never read them.
    if (!isReset || from.sendBuffer.unsentBytes > 0 || stream?.hasUndelivered?.(0) !== true) {
      this.cut();
      return;
    }
    stream.resume();
    new LateRelayReset(stream, this, this.#context, 0);
    this.#finish();
  }

  #connectFailed(code: string): void {
    const elsewhere = this.#dialled && fallbackTargetOf(this.#dialled, code);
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
      this.#down.stream?.agent?.mark(MARK.unprocessed); // its client may try another endpoint
      this.cut();
    } else if (next !== "later") this.dial(next, this.#connectTimeoutMs);
  }

  #runDeadline(): void {
    const nowMs = this.#context.nowMs();
    if (this.#connectDueMs <= nowMs) this.failDial("ETIMEDOUT");
    else if (this.#idleDueMs <= nowMs || this.#maxDurationDueMs <= nowMs) {
      this.flags = this.#maxDurationDueMs <= nowMs ? "DT" : "SI";
      this.cut();
    }
    if (this.#isDone) return;
    if (this.#responseTimer.pollDueMs <= nowMs) this.#pollResponse(nowMs);
    const timeoutMs = Math.min(this.#connectDueMs, this.#idleDueMs, this.#maxDurationDueMs);
    this.#deadline.set(Math.min(timeoutMs, this.#responseTimer.pollDueMs));
  }

  #closeBoth(): void {
    this.#down.stream?.close();
    this.#up.stream?.close();
    this.#finish();
  }

  /** Fails a dial to a host that is down without waiting for its timeout. */
  hostsChanged(): void {
    if (!this.#isDone && this.#hooks.isLost?.() === true) {
      this.flags = "UF";
      this.cut();
    }
    if (this.#isDone || !this.#isDialling || this.#hooks.isTargetDown?.() !== true) return;
    this.failDial("host_down");
  }

  get #isDialling(): boolean {
    return this.#connectDueMs < Number.POSITIVE_INFINITY && !this.#up.isConnected;
  }

  mirrorSilence(nowMs: number): void {
    mirrorSilence(this.#down.stream?.liveness, this.#up.stream?.liveness, true, nowMs);
  }

  /** Ends a pending dial without a failure. The owner then calls dial() or cut(). */
  cancelDial(): void {
    if (this.#isDialling) this.#up.stream?.close();
    this.#connectDueMs = Number.POSITIVE_INFINITY;
  }

  /** Abandons the pending dial, and continues with the next endpoint. */
  failDial(code: string): void {
    this.#up.stream?.close();
    this.#connectFailed(code);
  }

  /**
   * Resets the upstream if it is open and no byte has passed, so that another one can replace it
   * unnoticed. If it returns true, the owner calls dial() or cut().
   */
  resetUnusedUpstream(): boolean {
    if (this.#isDone || this.#hasData || !this.#up.isConnected || this.#up.hasEnded) return false;
    this.#up.stream?.reset();
    this.#up.disconnect();
    return true;
  }

  drain(): void {} // an opaque connection has no safe point to close at; the drain timeout resets it

  onClientsChanged(changeOf: ChangeOf): void {
    if (this.#down.stream && changeOf(this.#down.stream) === "edited") this.cut();
  }

  onSnapshotChanged(): void {
    if (this.#hooks.reauthorize?.() === false) this.cut();
    else this.#hooks.onSnapshotChanged?.();
  }

  relayFacts(): unknown {
    return this.#hooks.facts?.();
  }

  /** Each authorization of a connection records it. */
  recordOpen(): void {
    this.#hooks.recordOpen?.();
    this.#hooks.reauthorize?.();
  }

  endIdle(): number {
    if (this.#hooks.canExpire && this.#hooks.reauthorize?.() === false) this.cut();
    return Number.POSITIVE_INFINITY;
  }

  cut(): void {
    if (this.#isDone) return;
    this.#down.stream?.reset();
    this.#up.stream?.reset();
    this.#finish();
  }

  #finish(): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#down.sendBuffer.clear();
    this.#up.sendBuffer.clear();
    this.#deadline.cancel();
    this.#context.unregister(this);
    this.#context.moves?.ended(this);
    this.#hooks.ended(this);
  }
}
