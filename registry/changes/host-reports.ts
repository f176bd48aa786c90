// Batches hosts' reports (readiness, addresses) into one config version, so that churn costs one
// commit for many reports. A single report is committed at once. Each commit is followed by a pause
// proportional to its duration.
import type { Clock, Timers } from "#agent/base/clock.ts";
import type { HostRecord } from "#registry/store/store.ts";
import type { ComputeHosts, HostChange } from "./host-changes.ts";

/** Reports take at most a quarter of the server's time, unless the pause reaches its bound. */
const PAUSE_PER_WORK = 3;
const PAUSE_MAX_MS = 100;
/**
 * The audit author of a version that batches several hosts' reports. Each audit line names its
 * host.
 */
const SEVERAL_HOSTS = "several hosts";

export interface HostReportsDeps<Outcome> {
  /** Runs the task when no other change is in progress. */
  serialize(task: () => Promise<void>): Promise<void>;
  commit(user: string, compute: ComputeHosts): Promise<Outcome>;
  readonly clock: Clock;
  /** Absent: no pauses. Only reports that queue behind the same change are batched. */
  readonly timers?: Timers | undefined;
}

interface Report<Outcome> {
  readonly user: string;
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

  /**
   * Resolves with the outcome of the commit that contains the report. `compute` must not remove
   * hosts. Rejects if the store is unavailable.
   */
  add(user: string, compute: ComputeHosts): Promise<Outcome> {
    const { serialize, clock, timers } = this.#deps;
    const outcome = Promise.withResolvers<Outcome>();
    if (this.#waiting.push({ user, compute, outcome }) > 1) return outcome.promise;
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
      for (const { user, compute, outcome } of alone) outcome.resolve(await commit(user, compute));
    } catch (cause) {
      for (const { outcome } of reports) outcome.reject(cause);
    }
    const endMs = clock.nowMs();
    this.#freeAtMs = endMs + Math.min(PAUSE_MAX_MS, (endMs - startMs) * PAUSE_PER_WORK);
  }

  /**
   * Commits the reports as one batch. Returns those that need their own commit: reports of unknown
   * hosts, or all if the batch is rejected.
   */
  async #commitTogether(reports: readonly Report<Outcome>[]): Promise<readonly Report<Outcome>[]> {
    let unknown = new Set<Report<Outcome>>();
    const together = await this.#deps.commit(SEVERAL_HOSTS, (stored): HostChange => {
      unknown = new Set();
      const put = new Map<string, HostRecord>();
      const actions: string[] = [];
      const hosts = [...stored];
      for (const report of reports) {
        const change = report.compute(hosts);
        if (change === undefined) unknown.add(report);
        actions.push(...(change?.actions ?? []));
        for (const host of change?.putHosts ?? []) {
          put.set(host.name, host);
          hosts[hosts.findIndex(({ name }) => name === host.name)] = host;
        }
      }
      return { putHosts: [...put.values()], actions };
    });
    if (!together.ok) return reports;
    for (const report of reports) if (!unknown.has(report)) report.outcome.resolve(together);
    return [...unknown];
  }
}
