// Removes hosts that have been absent for longer than their `removeAfterMs` (docs/design/trust.md).
//
//   present --no session on any server, no gossip reply--> absent --removeAfterMs--> overdue --> removed
//                                                                                      \--most hosts are absent--> deferred
//
// A server cannot distinguish a missing host from a network partition. So absence is counted in
// memory, on the monotonic clock, and only while this server runs and reaches its store.
// Kubernetes' node controller and Eureka also stop evicting when most members go missing.
//
// A host that announced its shutdown by gossip is no sign of a partition. So an orderly scale-in of
// any size is never deferred.
import type { MemberReport } from "#agent/api/session/gossip.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { absenceReason } from "#registry/changes/absent-removals.ts";
import { type ComputeHosts, removeHostsWhere } from "#registry/changes/host-changes.ts";
import type { HostRecord } from "#registry/store/store.ts";

export const ABSENCE_CHECK_MS = 2_000;
/**
 * A longer gap between two checks means that this server stalled, and may have lost its sessions.
 */
const STALL_MS = 15_000;
/** After an outage no host is overdue for this long: an agent retries every 10 s, and may try other servers first. */
export const RECONNECT_GRACE_MS = 60_000;
/** The audit author of these removals. No operator can have this name. */
const AUTHOR = "server/absence";

export interface AbsentHostsDeps extends RuntimeDeps {
  hosts(): readonly HostRecord[];
  /** Hosts with a session at this server. */
  connected(): Iterable<string>;
  /** Hosts with a session at another server. Rejects while Consul is unreachable. */
  seenByOthers(): Promise<Iterable<string>>;
  /** The gossip pool as this server sees it. */
  members(): readonly Pick<MemberReport, "name" | "status" | "isDown">[];
  /** Rejects while the store is unreachable. */
  changeHosts(user: string, compute: ComputeHosts): Promise<{ readonly ok: boolean }>;
}

/** A later host of the same name has another key, so it never inherits an absence. */
const keyOf = ({ name, joinedAtMs, memberSinceMs }: HostRecord): string =>
  `${name} ${joinedAtMs} ${memberSinceMs}`;

interface Absence {
  readonly sinceMs: number;
  /** Its agent announced its shutdown. */
  readonly hasLeft: boolean;
}

export class AbsentHosts {
  readonly #deferMaxMs: number;
  readonly #deps: AbsentHostsDeps;
  /** All times are monotonic. */
  #absences = new Map<string, Absence>();
  #checkedAtMs: number;
  #listeningSinceMs: number;
  /** Time of the last check at which most hosts were absent. */
  #massAbsenceAtMs = Number.NEGATIVE_INFINITY;
  #isDeferralLogged = false;
  readonly #task: PeriodicTask;

  /**
   * `deferMaxMs`: after this long a host can no longer renew its certificate, so deferring its
   * removal protects nothing.
   */
  constructor(config: { readonly deferMaxMs: number }, deps: AbsentHostsDeps) {
    this.#deferMaxMs = config.deferMaxMs;
    this.#deps = deps;
    this.#checkedAtMs = deps.clock.nowMs();
    this.#listeningSinceMs = this.#checkedAtMs;
    this.#task = new PeriodicTask(
      {
        everyMs: ABSENCE_CHECK_MS,
        warning: { message: "cannot reach the store; absent hosts are not removed meanwhile" },
      },
      deps,
      () => this.#check(),
    );
  }

  start(): void {
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /**
   * How long the host had been absent at the last check. Undefined: it is present, or has no
   * removal time.
   */
  absentMs(host: HostRecord): number | undefined {
    const sinceMs = this.#absences.get(keyOf(host))?.sinceMs;
    return sinceMs === undefined ? undefined : this.#checkedAtMs - sinceMs;
  }

  /** Overdue hosts whose removal is deferred because most hosts are absent. */
  get deferred(): readonly HostRecord[] {
    return this.#deps.hosts().filter((host) => this.#isOverdue(host) && this.#isDeferred(host));
  }

  /**
   * Removes all overdue hosts, including deferred ones, and returns their names. Rejects while the
   * store is unreachable.
   */
  prune(user: string): Promise<readonly string[]> {
    return this.#remove(user, (host) => this.#isOverdue(host));
  }

  /**
   * Evicts the longest-absent overdue host that blocks a join, even a deferred one. False: there is
   * none.
   */
  async evictForJoin(blocksJoin: (host: HostRecord) => boolean): Promise<boolean> {
    let chosen: string | undefined;
    // Chosen inside the transaction, so that concurrent joins each evict a different host.
    const choose: ComputeHosts = (hosts) => {
      const connected = new Set(this.#deps.connected());
      const [oldest] = hosts
        .filter((host) => blocksJoin(host) && this.#isOverdue(host) && !connected.has(host.name))
        .sort((a, b) => (this.absentMs(b) ?? 0) - (this.absentMs(a) ?? 0));
      chosen = oldest?.name;
      const reasonOf = (host: HostRecord) =>
        host === oldest
          ? `${this.#reason(host)}, and it blocks a new host from joining`
          : undefined;
      return removeHostsWhere(reasonOf)(hosts);
    };
    if (!this.#deps.hosts().some((host) => blocksJoin(host) && this.#isOverdue(host))) return false;
    return (await this.#deps.changeHosts(AUTHOR, choose)).ok && chosen !== undefined;
  }

  /** Never rejects. */
  async #check(): Promise<void> {
    try {
      await this.#count();
      const isDue = (host: HostRecord): boolean => this.#isOverdue(host) && !this.#isDeferred(host);
      if (this.#deps.hosts().some(isDue)) await this.#remove(AUTHOR, isDue);
      this.#logDeferral();
    } catch (cause) {
      this.#startOver();
      throw cause;
    }
  }

  async #count(): Promise<void> {
    const { clock } = this.#deps;
    const isWatched = ({ removeAfterMs }: HostRecord): boolean => removeAfterMs !== undefined;
    const present = this.#deps.hosts().some(isWatched) ? await this.#present() : new Set<string>();
    if (clock.nowMs() - this.#checkedAtMs > STALL_MS) this.#startOver();
    const nowMs = clock.nowMs();
    this.#checkedAtMs = nowMs;
    const hosts = this.#deps.hosts();
    const absent = hosts.filter((host) => isWatched(host) && !present.has(host.name));
    const members = absent.length === 0 ? [] : this.#deps.members();
    const left = new Set(members.flatMap(({ name, status }) => (status === "left" ? name : [])));
    this.#absences = new Map(
      absent.map((host) => {
        const { sinceMs = nowMs, hasLeft = false } = this.#absences.get(keyOf(host)) ?? {};
        return [keyOf(host), { sinceMs, hasLeft: hasLeft || left.has(host.name) }];
      }),
    );
    const vanished = [...this.#absences.values()].filter(({ hasLeft }) => !hasLeft).length;
    const here = hosts.filter(({ name }) => present.has(name)).length;
    if (vanished > 1 && vanished > here) this.#massAbsenceAtMs = nowMs;
  }

  #logDeferral(): void {
    const { length: hosts } = this.deferred;
    if (hosts > 0 && !this.#isDeferralLogged)
      this.#deps.log.warn("most hosts are absent; deferring their removal", {
        hosts,
        hint: "check this server's network; if the hosts are gone, run `meshctl host prune`",
      });
    this.#isDeferralLogged = hosts > 0;
  }

  async #present(): Promise<ReadonlySet<string>> {
    const withSession = new Set([...(await this.#deps.seenByOthers()), ...this.#deps.connected()]);
    // Skip the gossip report if possible, because its cost grows with the pool.
    if (this.#deps.hosts().every(({ name }) => withSession.has(name))) return withSession;
    const alive = this.#deps
      .members()
      .flatMap(({ name, status, isDown }) => (status === "alive" && !isDown ? name : []));
    return new Set([...withSession, ...alive]);
  }

  #startOver(): void {
    this.#absences.clear();
    this.#listeningSinceMs = this.#deps.clock.nowMs();
  }

  #isOverdue(host: HostRecord): boolean {
    const absentMs = this.absentMs(host);
    if (absentMs === undefined || host.removeAfterMs === undefined) return false;
    const isSettled = this.#checkedAtMs - this.#listeningSinceMs >= RECONNECT_GRACE_MS;
    return isSettled && absentMs >= host.removeAfterMs;
  }

  /**
   * When a partition heals, hosts return one by one. So each gets its full removal time again after
   * the mass absence ends.
   */
  #isDeferred(host: HostRecord): boolean {
    const waitMs = Math.max(host.removeAfterMs ?? 0, RECONNECT_GRACE_MS);
    const isHopeless = (this.absentMs(host) ?? 0) >= this.#deferMaxMs;
    if (isHopeless || this.#absences.get(keyOf(host))?.hasLeft === true) return false;
    return this.#checkedAtMs - this.#massAbsenceAtMs < waitMs;
  }

  async #remove(user: string, isDue: (host: HostRecord) => boolean): Promise<readonly string[]> {
    let names: readonly string[] = [];
    const changed = await this.#deps.changeHosts(user, (hosts) => {
      const connected = new Set(this.#deps.connected()); // A host may have returned since the last check.
      const change = removeHostsWhere((host) =>
        isDue(host) && !connected.has(host.name) ? this.#reason(host) : undefined,
      )(hosts);
      names = change?.removeHosts ?? [];
      return change;
    });
    if (!changed.ok || names.length === 0) return [];
    this.#deps.log.info("removed absent hosts", { count: names.length, first: names[0] });
    return names;
  }

  #reason(host: HostRecord): string {
    return absenceReason(this.absentMs(host) ?? 0);
  }
}
