// The series in which the data threads' schedulers count their time.
import type { BusyTime } from "#agent/api/messages/edge-report.ts";
import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import type { TableView } from "./prometheus.ts";
import type { SeriesLabels } from "./series.ts";

export const THREAD_SECONDS = "ironmesh_data_threads_busy_seconds_total";
export const WORKLOAD_SECONDS = "ironmesh_workload_busy_seconds_total";

/** Reports how the series have grown. */
export class BusyTimeSummary {
  /** By workload. The key "" has the threads' total. */
  #totals = new Map<string, { readonly labels: SeriesLabels; seconds: number }>();

  /** Returns the time since the last call. Workloads below a millisecond are omitted. */
  take(tables: readonly TableView[]): BusyTime {
    const before = this.#totals;
    this.#totals = new Map();
    for (const { memory, series } of tables) {
      const cells = new Float64Array(memory);
      for (const { name, labels, index } of series) {
        if (name !== WORKLOAD_SECONDS && name !== THREAD_SECONDS) continue;
        const key = name === THREAD_SECONDS ? "" : `${labels["namespace"]}/${labels["workload"]}`;
        const seconds = (this.#totals.get(key)?.seconds ?? 0) + (cells[index] ?? 0);
        this.#totals.set(key, { labels, seconds });
      }
    }
    const msOf = (key: string): number => {
      const seconds = (this.#totals.get(key)?.seconds ?? 0) - (before.get(key)?.seconds ?? 0);
      return Math.max(0, Math.round(seconds * 1_000));
    };
    const workloads = [...this.#totals].flatMap(([key, { labels }]) => {
      const { namespace, workload } = labels;
      return namespace && workload && msOf(key) > 0 ? { namespace, workload, ms: msOf(key) } : [];
    });
    workloads.sort((a, b) => b.ms - a.ms);
    return { ms: msOf(""), workloads: workloads.slice(0, WORKLOADS_PER_HOST_MAX) };
  }
}
