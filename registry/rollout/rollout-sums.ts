// Sums the Rollout counts that this server's agents and other servers report. It tracks both the
// totals since a step began and a recent window, so that days of good results cannot mask new
// failures.
import type { RolloutFigures } from "#agent/api/messages/rollout-report.ts";
import { type Group, NO_REQUESTS, requestsOf } from "#agent/policy/rollout-analysis.ts";

/** An agent resends all its counts every 10 s, changed or not. */
const FRESH_MS = 30_000;
/** The recent window resets after this many requests to the new version. */
const RECENT_MAX = 2_000;

export interface Pair {
  readonly before: Group;
  readonly now: Group;
}

export interface RolloutCounts extends Pair {
  readonly recent: Pair;
  /** The number of agents that report on it. */
  readonly agents: number;
  /** A host whose agent has stopped sending to the new version. */
  readonly stoppedAt?: string | undefined;
}

/** A server's report of a rollout to the others. */
export interface SharedSum extends Pair {
  readonly name: string;
  readonly sinceMs: number;
  readonly agents: number;
  readonly stoppedAt?: string | undefined;
}

export interface ServerNote {
  /** Identifies this server process. */
  readonly server: string;
  readonly rollouts: readonly SharedSum[];
}

interface Report {
  readonly atMs: number;
  readonly rollouts: readonly SharedSum[];
}

export class RolloutSums {
  readonly #hosts = new Map<string, Report>();
  #servers: ReadonlyMap<string, Report> = new Map();
  readonly #recent = new Map<string, Pair & { readonly sinceMs: number }>();

  /**
   * Records a host's report. True: its agent has stopped sending to a version since its last
   * report.
   */
  recordHost(host: string, rollouts: readonly RolloutFigures[], nowMs: number): boolean {
    const before = this.#hosts.get(host);
    const sums = rollouts.map(({ isStopped, ...rest }) => ({
      ...rest,
      agents: 1,
      stoppedAt: isStopped ? host : undefined,
    }));
    this.#grow(before, sums);
    this.#hosts.set(host, { atMs: nowMs, rollouts: sums });
    const stops = ({ rollouts: report }: Report): number =>
      report.filter(({ stoppedAt }) => stoppedAt !== undefined).length;
    return stops({ atMs: nowMs, rollouts: sums }) > (before === undefined ? 0 : stops(before));
  }

  /** Replaces the other servers' reports with their current ones. */
  recordServers(notes: readonly ServerNote[], nowMs: number): void {
    for (const { server, rollouts } of notes) this.#grow(this.#servers.get(server), rollouts);
    this.#servers = new Map(notes.map(({ server, ...rest }) => [server, { ...rest, atMs: nowMs }]));
  }

  forget(): void {
    this.#hosts.clear();
    this.#recent.clear();
  }

  /** The sums over connected hosts with a fresh report, to share with other servers. */
  own(connected: readonly string[], nowMs: number): readonly SharedSum[] {
    const sums = new Map<string, SharedSum>();
    for (const host of connected) {
      const report = this.#hosts.get(host);
      if (report === undefined || nowMs - report.atMs > FRESH_MS) continue;
      for (const one of report.rollouts) {
        const key = `${one.name} ${one.sinceMs}`;
        const known = sums.get(key);
        sums.set(key, known === undefined ? one : joined(known, one));
      }
    }
    return [...sums.values()];
  }

  seen(own: readonly SharedSum[], name: string, sinceMs: number): RolloutCounts {
    const nothing = { ...NOTHING, name, sinceMs, agents: 0 };
    const others = [...this.#servers.values()].flatMap(({ rollouts }) => rollouts);
    const sum = [...own, ...others]
      .filter((one) => one.name === name && one.sinceMs === sinceMs)
      .reduce<SharedSum>(joined, nothing);
    const recent = this.#recent.get(name);
    return { ...sum, recent: recent?.sinceMs === sinceMs ? recent : NOTHING };
  }

  /** Adds the increase since a sender's last report to the recent window. Senders report totals. */
  #grow(before: Report | undefined, rollouts: readonly SharedSum[]): void {
    for (const one of rollouts) {
      const { name, sinceMs } = one;
      const last = before?.rollouts.find(
        (other) => other.name === name && other.sinceMs === sinceMs,
      );
      const known = this.#recent.get(name);
      if (known !== undefined && known.sinceMs > sinceMs) continue; // belongs to a step that has ended
      const isFull = requestsOf(known?.now ?? NO_REQUESTS) >= RECENT_MAX;
      const sum = known?.sinceMs === sinceMs && !isFull ? known : NOTHING;
      this.#recent.set(name, {
        sinceMs,
        before: plus(sum.before, growth(last?.before, one.before)),
        now: plus(sum.now, growth(last?.now, one.now)),
      });
    }
  }
}

const NOTHING: Pair = { before: NO_REQUESTS, now: NO_REQUESTS };

const plus = (a: Group, b: Group): Group => a.map((count, i) => count + (b[i] ?? 0));

/** A sender that restarted counts from 0 again. */
function growth(last: Group | undefined, now: Group): Group {
  if (last === undefined || now.some((count, i) => count < (last[i] ?? 0))) return now;
  return now.map((count, i) => count - (last[i] ?? 0));
}

const joined = (a: SharedSum, b: SharedSum): SharedSum => ({
  name: a.name,
  sinceMs: a.sinceMs,
  agents: a.agents + b.agents,
  before: plus(a.before, b.before),
  now: plus(a.now, b.now),
  stoppedAt: a.stoppedAt ?? b.stoppedAt,
});
