// Tracks the downstream connections of one thread and enforces their idle timeout. They are stored
// in an array and each holds its own index, because a Set costs 100 bytes per entry. One timer
// scans for idle connections: with 5,000 of them, a timer each would use more memory than the
// connections.
import { MIRROR_EVERY_MS } from "#agent/base/net/liveness.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import type { Share, SilentConnection } from "./caller-shares.ts";

/** The part of a relay that is needed to move it to another process. */
export interface MovableConnection {
  readonly canMove: boolean;
  readonly hasMoved: boolean;
  readonly ageMs: number;
  /**
   * Parks the relay, now or once its peer has paused. A peer may decline, so call it again while
   * the connection is open.
   */
  move(): void;
  /** See Movable. */
  describeKept(): MovedRelay | "later" | "never";
  markKept(): void;
}

/**
 * Why a local client's next connection would belong to another workload. `edited`: a changed selector
 * or account gives it another identity, so this connection must end. `moved`: any other cause, such
 * as a new Workload, which must cost no traffic.
 */
export type ClientChange = "edited" | "moved";
/** Takes the client's stream or flow. Undefined: nothing has changed, or the client is not local. */
export type ChangeOf = (key: object) => ClientChange | undefined;

/** The data plane's view of an open downstream connection. */
export interface OpenConnection extends SilentConnection {
  /** Index in OpenConnections, or -1 if not registered. */
  openIndex: number;
  readonly movable?: MovableConnection;
  /**
   * Closes now if idle, otherwise after the in-flight work. Unless `isFinal`, two kinds of
   * connection stay open. One has never sent a request: its first may be in transit, and no client
   * expects to retry that. The other is being retired by another agent (Multiplexed.isRetiring), and
   * only that agent can tell whether a request is in transit.
   */
  drain(isFinal: boolean): void;
  /** Called after drain(), so that a client that ignores GOAWAY cannot open more streams. */
  refuseNewStreams?(): void;
  /** Aborts the connection now. */
  cut(): void;
  /**
   * Releases the connection (SocketControl.release()), if it is between requests and another thread can
   * continue it.
   */
  release?(mayGo: (fd: number) => boolean): boolean;
  /**
   * Called after a snapshot change. Closes the connection if the new snapshot does not allow it.
   */
  onSnapshotChanged(): void;
  /** Called after a change of the process selectors, and again while an `edited` connection is open. */
  onClientsChanged?(changeOf: ChangeOf): void;
  /** Renews the entry of a TCP connection in the call record. Never closes it. */
  recordOpen?(): void;
  /** See RelayHooks.facts. */
  relayFacts?(): unknown;
  /** See RequestHandler.tunnelFacts. Undefined: no request is in flight. */
  requestFacts?(): unknown;
  /**
   * Called when a host goes down or recovers. Work that waits for a dead host picks another one.
   */
  hostsChanged?(): void;
  /** Called every MIRROR_EVERY_MS. See agent/base/net/liveness.ts. Never closes the connection. */
  mirrorSilence?(nowMs: number): void;
  /**
   * Closes an idle connection at its timeout, or before its peer's certificate ends. Otherwise
   * returns the time for that.
   * Infinity: it has its own timer.
   */
  endIdle(nowMs: number): number;
}

/**
 * Fraction of the timeout by which an idle connection may close late. It limits the number of
 * scans, each of which visits all connections.
 */
const LATENESS = 1 / 256;
/** The connections that one step of the scan for silence visits. Muting one takes about 30 µs. */
const SILENCE_STEP = 2_048;

export class OpenConnections {
  readonly #connections: OpenConnection[] = [];
  /** The caller of each connection, at the same index. */
  readonly #callers: Share[] = [];
  readonly #idleTimeoutMs: number;
  readonly #idleScan: Deadline;
  readonly #silenceScan: Deadline;
  /** The index at which that scan continues, and the time at which it began. */
  #silenceAt = 0;
  #silenceStartMs = 0;
  readonly #now: () => number;

  constructor(
    config: { idleTimeoutMs: number },
    deps: { now(): number; deadline(run: () => void): Deadline },
  ) {
    this.#idleTimeoutMs = config.idleTimeoutMs;
    this.#now = deps.now;
    this.#idleScan = deps.deadline(() => this.#endIdle());
    this.#silenceScan = deps.deadline(() => this.#mirrorSilence());
  }

  get size(): number {
    return this.#connections.length;
  }

  add(connection: OpenConnection, caller: Share): void {
    connection.openIndex = this.#connections.length;
    this.#connections.push(connection);
    this.#callers.push(caller);
    if (this.#idleScan.slot < 0) this.#idleScan.set(this.#now() + this.#idleTimeoutMs);
    if (this.#silenceScan.slot < 0) this.#silenceScan.set(this.#now() + MIRROR_EVERY_MS);
  }

  /** Calls endIdle() after `ms` at the latest, but spends no more than one scan a second on that. */
  scanWithin(ms: number): void {
    const atMs = this.#now() + Math.max(1_000, ms);
    if (atMs < this.#idleScan.atMs) this.#idleScan.set(atMs);
  }

  /** Returns undefined if the connection is not registered. */
  callerOf({ openIndex }: OpenConnection): Share | undefined {
    return openIndex < 0 ? undefined : this.#callers[openIndex];
  }

  /** Assigns the connection to another caller. */
  setCaller({ openIndex }: OpenConnection, caller: Share): void {
    if (openIndex >= 0) this.#callers[openIndex] = caller;
  }

  /** Removes the connection. Returns its caller, or undefined if it was not registered. */
  delete(connection: OpenConnection): Share | undefined {
    const at = connection.openIndex;
    const caller = this.callerOf(connection);
    if (caller === undefined) return undefined;
    const last = this.#connections.pop() ?? connection;
    const lastCaller = this.#callers.pop() ?? caller;
    if (last !== connection) {
      this.#connections[at] = last;
      this.#callers[at] = lastCaller;
      last.openIndex = at;
    }
    connection.openIndex = -1;
    return caller;
  }

  /** Replaces the entry with the object for the connection's next stage. */
  replace(connection: OpenConnection, by: OpenConnection): void {
    by.openIndex = connection.openIndex;
    connection.openIndex = -1;
    if (by.openIndex >= 0) this.#connections[by.openIndex] = by;
  }

  /** Returns a copy, so connections may open and close during iteration. */
  all(): readonly OpenConnection[] {
    return [...this.#connections];
  }

  #mirrorSilence(): void {
    const nowMs = this.#now();
    const [from, count] = [this.#silenceAt, this.#connections.length];
    if (from === 0) this.#silenceStartMs = nowMs;
    const to = Math.min(count, from + SILENCE_STEP);
    this.#silenceAt = to < count ? to : 0;
    if (to < count) this.#silenceScan.set(nowMs);
    else if (count > 0) this.#silenceScan.set(this.#silenceStartMs + MIRROR_EVERY_MS);
    for (let at = from; at < to; at++) this.#connections[at]?.mirrorSilence?.(nowMs);
  }

  #endIdle(): void {
    const nowMs = this.#now();
    let nextMs = Number.POSITIVE_INFINITY;
    // Iterate backwards: a closed connection is replaced by the last one, which was already
    // checked.
    for (let at = this.#connections.length - 1; at >= 0; at--) {
      const dueMs = this.#connections[at]?.endIdle(nowMs) ?? nextMs;
      if (dueMs < nextMs) nextMs = dueMs;
    }
    if (this.#connections.length === 0) return;
    const soonestMs = nowMs + this.#idleTimeoutMs * LATENESS;
    const atMs = Math.max(soonestMs, Math.min(nextMs, nowMs + this.#idleTimeoutMs));
    if (atMs < this.#idleScan.atMs) this.#idleScan.set(atMs); // a connection may have called scanWithin()
  }
}
