// The envelope of all queries from a server to an agent, and from an agent to a data thread
// (docs/design/config-server.md). Matches replies to their queries, and drops late and unsolicited
// ones.
import type { Timers } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

export interface Query<Name extends string = string> {
  readonly type: "query";
  readonly name: Name;
  readonly requestId: number;
  readonly body?: unknown;
}

/** Echoes the query's name and request id. */
export interface Reply<Name extends string = string> {
  readonly type: "reply";
  readonly name: Name;
  readonly requestId: number;
  readonly result?: unknown;
  /** Why there is no result, in one sentence. */
  readonly error?: string | undefined;
}

export interface QueryLimits {
  /** May be Infinity. */
  readonly timeoutMs: number;
  /** For each name and peer. */
  readonly concurrentMax: number;
}

export type QueryFailure = "busy" | "timeout" | "cancelled";
type Outcome = Result<Reply, QueryFailure>;

/** Limit on the outstanding replies that are counted. A peer that was hung sends them all at once. */
const OWED_MAX = 256;

/** The queries to one peer. */
export class PendingQueries<Name extends string> {
  readonly #timers: Timers;
  readonly #send: (query: Query<Name>) => void;
  /** By name, so that a reply cannot settle a query whose result has another schema. */
  readonly #byName = new Map<
    Name,
    { owed: number; open: Map<number, (outcome: Outcome) => void> }
  >();
  #lastRequestId = 0;

  constructor(timers: Timers, send: (query: Query<Name>) => void) {
    this.#timers = timers;
    this.#send = send;
  }

  query(name: Name, body: unknown, { timeoutMs, concurrentMax }: QueryLimits): Promise<Outcome> {
    const pending = this.#byName.get(name) ?? { owed: 0, open: new Map() };
    if (pending.open.size >= concurrentMax) return Promise.resolve(err("busy"));
    this.#byName.set(name, pending);
    pending.owed = Math.min(pending.owed + 1, OWED_MAX);
    const requestId = ++this.#lastRequestId;
    return new Promise((resolve) => {
      const settle = (outcome: Outcome): void => {
        pending.open.delete(requestId);
        timer?.cancel();
        resolve(outcome);
      };
      const timer = Number.isFinite(timeoutMs)
        ? this.#timers.after(timeoutMs, () => settle(err("timeout")))
        : undefined;
      pending.open.set(requestId, settle);
      this.#send({ type: "query", name, requestId, body });
    });
  }

  /** Returns whether a reply was owed, even if it is late. */
  onReply(reply: Reply<Name>): boolean {
    const pending = this.#byName.get(reply.name);
    pending?.open.get(reply.requestId)?.(ok(reply));
    if (pending === undefined || pending.owed === 0) return false;
    pending.owed--;
    return true;
  }

  /** Fails the pending queries with these names. Default: all. */
  cancel(names: Iterable<Name> = this.#byName.keys()): void {
    for (const name of names)
      for (const settle of this.#byName.get(name)?.open.values() ?? []) settle(err("cancelled"));
  }
}
