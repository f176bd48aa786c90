// Where hosts are reached, as their sessions show it. An address is stored only for a session that speaks for its host, and looked at
// again and again, so that neither a lost answer of the store nor a machine that came and went leaves a wrong one behind.
//
//   at home --its session comes from elsewhere--> moving --nobody answers for it at the old address--> moved
//                                                   \--moved too often: the old address is kept, until it has been at one for a while
//                                                   \--another server has a session of it at the old address: this one is a copy's
import type { SeenAt } from "../../agent/api/operator/operator-api.ts";
import type { Clock, Timer, Timers } from "../../agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "../../agent/base/keyed-rate-limiter.ts";
import type { Log } from "../../agent/base/log.ts";
import type { Candidate } from "../push/clone-detector.ts";
import type { HostRecord } from "../store/store.ts";

/** Each move is a version that every agent gets. A failover or a new lease is one or a few. */
export const MOVES: Budget = { burst: 4, refillMs: 120_000 };
/** A host that used up its moves has to be at an address for this long before it counts. */
export const SETTLED_MS = 30_000;
export const CHECK_EVERY_MS = 2_000;
/** After a start of this server every host gets this long to come back to it from where it was: a copy may be faster. */
export const RETURN_MS = 15_000;
/** How long another server may take to notice that a session of its own is dead (PING_INTERVAL_MS, twice) and to say so. */
export const ELSEWHERE_MS = 30_000;

/** An agent that just started is heard of in the gossip pool after its session began: until then the pool's silence is about the one before it. */
export const POOLED_MS = 10_000;

export interface ActiveSession extends Candidate {
  /** Addresses that the machine says it has. */
  readonly ownAddresses: readonly string[];
}

export interface HostAddressesDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
  /** Sessions that speak for their host now. */
  activeSessions(): Iterable<ActiveSession>;
  recordOf(host: string): Pick<HostRecord, "addresses" | "areAddressesPinned"> | undefined;
  /** It is a copy of the host, which another server has a session with, at that address. */
  refuse(copy: Candidate, first: string): void;
  /** Stores it; rejects when the store is away. */
  move(host: string, address: string): Promise<void>;
  /** Another server of this mesh has a session of the host. */
  isElsewhere(host: string): Promise<boolean>;
  /** The gossip pool got no answer at the host's stored address. */
  isSilent(host: string): boolean;
}

interface PendingMove {
  readonly session: ActiveSession;
  readonly to: string;
  /** Monotonic. */
  readonly sinceMs: number;
  isFailureLogged: boolean;
}

export class HostAddresses {
  readonly #deps: HostAddressesDeps;
  readonly #moves: KeyedRateLimiter;
  readonly #startedMs: number;
  readonly #moving = new Map<string, PendingMove>();
  readonly #flapping = new Map<string, SeenAt>();
  /** Session -> when it was first looked at, monotonic. */
  readonly #sinceMs = new WeakMap<ActiveSession, number>();
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(deps: HostAddressesDeps) {
    this.#deps = deps;
    this.#moves = new KeyedRateLimiter(MOVES, deps.clock);
    this.#startedMs = deps.clock.nowMs();
    this.#scheduleCheck();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /** Where a host that keeps changing its address was seen last. */
  restless(host: string): SeenAt | undefined {
    return this.#flapping.get(host);
  }

  /** A session got its host's seat. Never rejects. */
  async reconcile(session: ActiveSession): Promise<void> {
    const moving = this.#movingOf(session);
    if (moving === undefined) return;
    try {
      await this.#settle(moving);
    } catch (cause) {
      // Looked at again: what the store did with it shows then.
      if (!moving.isFailureLogged)
        this.#deps.log.warn("a host's new address is not stored yet", {
          host: session.host,
          address: moving.to,
          cause: cause instanceof Error ? cause.message : String(cause),
        });
      moving.isFailureLogged = true;
    }
  }

  /** Undefined: the host is where the store says. */
  #movingOf(session: ActiveSession): PendingMove | undefined {
    const { host, remoteAddress } = session;
    const record = this.#deps.recordOf(host);
    const [stored = ""] = record?.addresses ?? [];
    const isUnchanged =
      remoteAddress === undefined ||
      record === undefined ||
      record.areAddressesPinned ||
      stored === remoteAddress ||
      // It called from another of its addresses. Where nobody answers at the stored one, the other counts.
      (session.ownAddresses.includes(stored) && !this.#isUnreachable(session));
    if (isUnchanged) {
      this.#moving.delete(host);
      if (this.#flapping.size > 0 && this.#moves.isFull(host)) this.#flapping.delete(host);
      return undefined;
    }
    const before = this.#moving.get(host);
    if (before?.session === session) return before;
    const moving = { session, to: remoteAddress, sinceMs: this.#nowMs, isFailureLogged: false };
    this.#moving.set(host, moving);
    return moving;
  }

  /** Whether nobody answers at the stored address though this session's agent had time to. */
  #isUnreachable(session: ActiveSession): boolean {
    const sinceMs = this.#sinceMs.get(session) ?? this.#nowMs;
    this.#sinceMs.set(session, sinceMs);
    return this.#nowMs - sinceMs >= POOLED_MS && this.#deps.isSilent(session.host);
  }

  async #settle(moving: PendingMove): Promise<void> {
    const { host } = moving.session;
    const stored = this.#storedAddress(host);
    if (stored !== undefined && !(await this.#hasLeft(moving, stored))) return;
    // Others may have changed it while this asked.
    if (this.#moving.get(host) !== moving || this.#storedAddress(host) !== stored) return;
    const restless = this.#flapping.get(host);
    const isSettled = restless === undefined || this.#nowMs - moving.sinceMs >= SETTLED_MS;
    if (!isSettled || this.#moves.take(host) > 0) {
      this.#markFlapping(moving, stored, restless);
      return;
    }
    await this.#deps.move(host, moving.to);
    this.#moving.delete(host);
    this.#flapping.delete(host);
  }

  /** Whether no other machine answers for the host where it was. */
  async #hasLeft({ session, sinceMs }: PendingMove, stored: string): Promise<boolean> {
    if (this.#deps.isSilent(session.host)) return true;
    if (this.#nowMs - this.#startedMs < RETURN_MS) return false;
    if (!(await this.#deps.isElsewhere(session.host))) return true;
    if (this.#nowMs - sinceMs >= ELSEWHERE_MS) this.#deps.refuse(session, stored);
    return false;
  }

  #markFlapping(
    { session, to }: PendingMove,
    stored: string | undefined,
    before: SeenAt | undefined,
  ): void {
    if (before === undefined) {
      this.#deps.log.warn("a host keeps changing its address: the old one is kept", {
        host: session.host,
        kept: stored,
        seen: to,
        next: "look at its network, or state its address: `meshctl token create --address`",
      });
    }
    const sinceMs = before?.sinceMs ?? this.#deps.clock.wallMs();
    this.#flapping.set(session.host, { address: to, sinceMs });
  }

  #storedAddress(host: string): string | undefined {
    return this.#deps.recordOf(host)?.addresses[0];
  }

  #scheduleCheck(): void {
    this.#timer = this.#deps.timers.after(CHECK_EVERY_MS, () => void this.#check());
  }

  async #check(): Promise<void> {
    const activeSessions = new Map(
      [...this.#deps.activeSessions()].map((session) => [session.host, session]),
    );
    for (const host of this.#moving.keys())
      if (!activeSessions.has(host)) this.#moving.delete(host);
    for (const host of this.#flapping.keys())
      if (!activeSessions.has(host) && this.#moves.isFull(host)) this.#flapping.delete(host);
    for (const session of activeSessions.values())
      if (this.#movingOf(session) !== undefined) await this.reconcile(session);
    if (!this.#isStopped) this.#scheduleCheck();
  }

  get #nowMs(): number {
    return this.#deps.clock.nowMs();
  }
}
