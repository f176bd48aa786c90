// Gathers what hosts report about themselves (readiness, addresses) into one version, so that churn costs one commit for many reports.
// A lone report is committed at once. Each commit is followed by a pause in proportion to its duration.
import type { Clock, Timers } from "../../agent/base/clock.ts";
import type { HostRecord } from "../store/store.ts";
import type { ComputeHosts, HostChange } from "./host-changes.ts";

/** Reports take at most a quarter of the server's time, unless the pause reaches its bound. */
const PAUSE_PER_WORK = 3;
const PAUSE_MAX_MS = 100;
/** The audit's author of a version with several hosts' reports. Each of its lines names its host. */
const SEVERAL_HOSTS = "host/*";

export interface HostReportsDeps<Outcome> {
  /** Runs the task when no other change is under way. */
  serialize(task: () => Promise<void>): Promise<void>;
  commit(who: string, compute: ComputeHosts): Promise<Outcome>;
  readonly clock: Clock;
  /** Absent: no pauses, and only reports that wait for the same turn are gathered. */
  readonly timers?: Timers | undefined;
}

interface Report<Outcome> {
  readonly who: string;
  readonly compute: ComputeHosts;
  readonly outcome: PromiseWithResolvers<Outcome>;
}

export class HostReports<Outcome extends { readonly ok: boolean }> {
  readonly #deps: HostReportsDeps<Outcome>;
  #waiting: Report<Outcome>[] = [];
  #freeAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: HostReportsDeps<Outcome>) {
    this.#deps = deps;
  }

  /** Resolves with the outcome of the commit that holds the report. `compute` must not remove hosts. Rejects when the store is away. */
  add(who: string, compute: ComputeHosts): Promise<Outcome> {
    const { serialize, clock, timers } = this.#deps;
    const outcome = Promise.withResolvers<Outcome>();
    if (this.#waiting.push({ who, compute, outcome }) > 1) return outcome.promise;
    const enqueue = (): void => void serialize(() => this.#commitWaiting());
    const waitMs = this.#freeAtMs - clock.nowMs();
    if (waitMs > 0 && timers !== undefined) timers.after(waitMs, enqueue);
    else enqueue();
    return outcome.promise;
  }

  async #commitWaiting(): Promise<void> {
    const { commit, clock } = this.#deps;
    const reports = this.#waiting;
    this.#waiting = [];
    const startMs = clock.nowMs();
    try {
      const alone = reports.length === 1 ? reports : await this.#commitTogether(reports);
      for (const { who, compute, outcome } of alone) outcome.resolve(await commit(who, compute));
    } catch (cause) {
      for (const { outcome } of reports) outcome.reject(cause);
    }
    const endMs = clock.nowMs();
    this.#freeAtMs = endMs + Math.min(PAUSE_MAX_MS, (endMs - startMs) * PAUSE_PER_WORK);
  }

  /** Returns the reports that need a commit of their own: those of unknown hosts, or all if the commit is refused. */
  async #commitTogether(reports: readonly Report<Outcome>[]): Promise<readonly Report<Outcome>[]> {
    let unknown = new Set<Report<Outcome>>();
    const together = await this.#deps.commit(SEVERAL_HOSTS, (stored): HostChange => {
      unknown = new Set();
      const put = new Map<string, HostRecord>();
      const what: string[] = [];
      const hosts = [...stored];
      for (const report of reports) {
        const change = report.compute(hosts);
        if (change === undefined) unknown.add(report);
        what.push(...(change?.what ?? []));
        for (const host of change?.putHosts ?? []) {
          put.set(host.name, host);
          hosts[hosts.findIndex(({ name }) => name === host.name)] = host;
        }
      }
      return { putHosts: [...put.values()], what };
    });
    if (!together.ok) return reports;
    for (const report of reports) if (!unknown.has(report)) report.outcome.resolve(together);
    return [...unknown];
  }
}
