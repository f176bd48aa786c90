// Updates each host's stored address from the source address of its active session. It rechecks
// periodically, so that neither a lost store reply nor a short-lived machine leaves a wrong address
// behind.
//
//   stable --session from another address--> moving --host is gone from the old address--> moved
//                                              \--moved too often (flapping): the old address stays until it settles
//                                              \--another server has its session at the old address: it stays (duplicate-sessions.ts)
import type { SeenAt } from "#agent/api/messages/session-status.ts";
import { messageOf } from "#agent/base/errors.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { type Candidate, RESERVATION_MS } from "#registry/push/clone-detector.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import type { HostRecord } from "#registry/store/store.ts";

/**
 * Rate limit on moves, because each is a config version that every agent receives. A failover or
 * new lease needs only a few.
 */
export const MOVES: Budget = { burst: 4, refillMs: 120_000 };
/** A host that exhausted its moves must stay at an address this long before it is stored. */
export const SETTLED_MS = 30_000;
export const CHECK_EVERY_MS = 2_000;
/**
 * After startup, each host gets this long to reconnect from its stored address, because a clone may
 * connect first.
 */
export const RETURN_MS = 15_000;
/**
 * A new agent appears in the gossip pool only after its session starts. For this long, gossip
 * silence may still concern its predecessor.
 */
export const POOLED_MS = 10_000;

export interface ActiveSession extends Candidate {
  /** The addresses that the machine reports as its own. */
  readonly ownAddresses: readonly string[];
}

export interface HostAddressesDeps extends RuntimeDeps {
  readonly meshSessions: Pick<MeshSessions, "liveHere" | "liveElsewhere">;
  /** The sessions that currently represent their hosts. */
  activeSessions(): Iterable<ActiveSession>;
  recordOf(host: string): Pick<HostRecord, "addresses" | "areAddressesPinned"> | undefined;
  /** Stores the new address. Rejects if the store is unavailable. */
  move(host: string, address: string): Promise<void>;
  /** Whether another server has a session with the host. */
  isElsewhere(host: string): Promise<boolean>;
  /** Whether gossip probes to the host's stored address get no reply. */
  isSilent(host: string): boolean;
}

interface PendingMove {
  readonly session: ActiveSession;
  readonly to: string;
  /** Monotonic. */
  readonly sinceMs: number;
  /** Set once another machine has responded as this host. Monotonic. */
  reservedUntilMs?: number;
  isFailureLogged: boolean;
}

export class HostAddresses {
  readonly #deps: HostAddressesDeps;
  readonly #moves: KeyedRateLimiter;
  #startedMs = Number.POSITIVE_INFINITY;
  readonly #moving = new Map<string, PendingMove>();
  readonly #flapping = new Map<string, SeenAt>();
  /** When each session was first checked, on the monotonic clock. */
  readonly #sinceMs = new WeakMap<ActiveSession, number>();
  readonly #task: PeriodicTask;

  constructor(deps: HostAddressesDeps) {
    this.#deps = deps;
    this.#moves = new KeyedRateLimiter(MOVES, deps.clock);
    this.#task = new PeriodicTask({ everyMs: CHECK_EVERY_MS }, deps, () => this.#check());
  }

  start(): void {
    this.#startedMs = this.#deps.clock.nowMs();
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /** The last seen address of a host whose address is flapping. */
  flappingAddress(host: string): SeenAt | undefined {
    return this.#flapping.get(host);
  }

  /** Reconciles the stored address with an active session. Never rejects. */
  async reconcile(session: ActiveSession): Promise<void> {
    const moving = this.#movingOf(session);
    if (moving === undefined) return;
    try {
      await this.#settle(moving);
    } catch (cause) {
      // The next check retries, and shows whether the write took effect.
      if (!moving.isFailureLogged)
        this.#deps.log.warn("failed to store a host's new address; will retry", {
          host: session.host,
          address: moving.to,
          cause: messageOf(cause),
        });
      moving.isFailureLogged = true;
    }
  }

  /** The pending move of the session's host. Undefined: the stored address is correct. */
  #movingOf(session: ActiveSession): PendingMove | undefined {
    const { host, remoteAddress } = session;
    const record = this.#deps.recordOf(host);
    const [stored = ""] = record?.addresses ?? [];
    const isUnchanged =
      remoteAddress === undefined ||
      record === undefined ||
      record.areAddressesPinned ||
      stored === remoteAddress ||
      // The host connected from another of its own addresses. That one is used only if the stored
      // address is unreachable.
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

  /**
   * Whether the stored address is unreachable by gossip, although this session's agent has had time
   * to join the pool.
   */
  #isUnreachable(session: ActiveSession): boolean {
    const sinceMs = this.#sinceMs.getOrInsert(session, this.#nowMs);
    return this.#nowMs - sinceMs >= POOLED_MS && this.#deps.isSilent(session.host);
  }

  async #settle(moving: PendingMove): Promise<void> {
    const { host } = moving.session;
    const stored = this.#storedAddress(host);
    if (stored !== undefined && !(await this.#hasMoved(moving))) return;
    // The state may have changed during the await.
    if (this.#moving.get(host) !== moving || this.#storedAddress(host) !== stored) return;
    const flappingAddress = this.#flapping.get(host);
    const isSettled = flappingAddress === undefined || this.#nowMs - moving.sinceMs >= SETTLED_MS;
    if (!isSettled || this.#moves.take(host) > 0) {
      this.#markFlapping(moving, stored, flappingAddress);
      return;
    }
    await this.#deps.move(host, moving.to);
    this.#moving.delete(host);
    this.#flapping.delete(host);
  }

  /**
   * Whether the session's machine, and no other, runs as this host. Silence in gossip only shortens
   * the waits, because an agent sends its replies to the server that has its session.
   */
  async #hasMoved(moving: PendingMove): Promise<boolean> {
    const { meshSessions, isSilent, isElsewhere } = this.#deps;
    const { host } = moving.session;
    const { sessions, isComplete } = await meshSessions.liveElsewhere(host);
    if (sessions.some(({ remoteAddress }) => remoteAddress !== moving.to))
      moving.reservedUntilMs = this.#nowMs + RESERVATION_MS;
    if (this.#nowMs < (moving.reservedUntilMs ?? 0)) return false;
    if (!isSilent(host) && this.#nowMs - this.#startedMs < RETURN_MS) return false;
    if (!(isSilent(host) && isComplete) && (await isElsewhere(host))) return false;
    // A session outlasts a machine that has lost power.
    return (await meshSessions.liveHere(host))?.remoteAddress === moving.to;
  }

  #markFlapping(
    { session, to }: PendingMove,
    stored: string | undefined,
    before: SeenAt | undefined,
  ): void {
    if (before === undefined) {
      this.#deps.log.warn("host address is flapping; keeping the old address", {
        host: session.host,
        kept: stored,
        seen: to,
        hint: "check its network, or pin its address: `meshctl host token create --address`",
      });
    }
    const sinceMs = before?.sinceMs ?? this.#deps.clock.wallMs();
    this.#flapping.set(session.host, { address: to, sinceMs });
  }

  #storedAddress(host: string): string | undefined {
    return this.#deps.recordOf(host)?.addresses[0];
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
  }

  get #nowMs(): number {
    return this.#deps.clock.nowMs();
  }
}
