// The downstream connections of one thread: an array in which each knows its place (a Set costs 100 bytes an entry), and one
// deadline that looks for idle ones. A deadline in each of 5,000 idle connections would weigh more than the connections.
import type { MovedRelay } from "../../base/net/relay-state.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import type { Share } from "./caller-shares.ts";

/** A relay, as far as moving it to another process goes. */
export interface MovableConnection {
  readonly canMove: boolean;
  readonly ageMs: number;
  /** Parks it now, or when its peer has paused. A peer may decline, so call it again while the connection is open. */
  move(): void;
  /** See MovableStream. */
  describeKept(): MovedRelay | "later" | "never";
  markKept(): void;
}

/** An open downstream connection, as far as the data plane cares. */
export interface OpenConnection {
  /** Where OpenConnections keeps it; -1: it does not. */
  openIndex: number;
  readonly movable?: MovableConnection;
  /** Ends now when idle, otherwise with what is under way. `isLastCall` false: one that never asked for anything stays, for its request
   *  may be on the way, and no client expects to repeat that; and so does one that another agent was asked to end (Stream.isRetiring),
   *  which alone knows whether a request is on its way. */
  drain(isFinal: boolean): void;
  /** After drain(): a client that ignores the request to leave can open no further stream. */
  refuseNewStreams?(): void;
  /** Ends now. */
  cut(): void;
  /** Leaves, if it is between two requests and another thread can go on with it: Stream.release(). */
  release?(mayGo: (fd: number) => boolean): boolean;
  /** A snapshot replaced the one it began with: may it stay? */
  onSnapshotChanged(): void;
  /** Some host went down or came back: what waits for one that is down looks for another. */
  hostsChanged?(): void;
  /** Ends if it was idle for too long; otherwise says when it will have been. Infinity: it has a deadline of its own. */
  endIdle(nowMs: number): number;
}

/** An idle connection may end later than it should by so much of its timeout: each look costs a walk over all. */
const LATENESS = 1 / 256;

export class OpenConnections {
  readonly #connections: OpenConnection[] = [];
  /** Whose each is, in the same order. */
  readonly #callers: Share[] = [];
  readonly #idleTimeoutMs: number;
  readonly #idleScan: Deadline;
  readonly #now: () => number;

  constructor(
    config: { idleTimeoutMs: number },
    deps: { now(): number; deadline(run: () => void): Deadline },
  ) {
    this.#idleTimeoutMs = config.idleTimeoutMs;
    this.#now = deps.now;
    this.#idleScan = deps.deadline(() => this.#endIdle());
  }

  get size(): number {
    return this.#connections.length;
  }

  add(connection: OpenConnection, caller: Share): void {
    connection.openIndex = this.#connections.length;
    this.#connections.push(connection);
    this.#callers.push(caller);
    if (this.#idleScan.slot < 0) this.#idleScan.set(this.#now() + this.#idleTimeoutMs);
  }

  /** Undefined: it is not here. */
  callerOf({ openIndex }: OpenConnection): Share | undefined {
    return openIndex < 0 ? undefined : this.#callers[openIndex];
  }

  /** It counts for another caller from now on. */
  setCaller({ openIndex }: OpenConnection, caller: Share): void {
    if (openIndex >= 0) this.#callers[openIndex] = caller;
  }

  /** Returns its caller; undefined: it was not here. */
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

  /** The same connection in another stage of its life. */
  replace(connection: OpenConnection, by: OpenConnection): void {
    by.openIndex = connection.openIndex;
    connection.openIndex = -1;
    if (by.openIndex >= 0) this.#connections[by.openIndex] = by;
  }

  /** As they are now: they may come and go meanwhile. */
  all(): readonly OpenConnection[] {
    return [...this.#connections];
  }

  #endIdle(): void {
    const nowMs = this.#now();
    let nextMs = Number.POSITIVE_INFINITY;
    // From the end: who ends gives its place to the last, which has been asked.
    for (let at = this.#connections.length - 1; at >= 0; at--) {
      const dueMs = this.#connections[at]?.endIdle(nowMs) ?? nextMs;
      if (dueMs < nextMs) nextMs = dueMs;
    }
    if (this.#connections.length === 0) return;
    const soonestMs = nowMs + this.#idleTimeoutMs * LATENESS;
    this.#idleScan.set(Math.max(soonestMs, Math.min(nextMs, nowMs + this.#idleTimeoutMs)));
  }
}
