// Expires idle traffic series, so that removed workloads and old versions do not fill the tables.
// An export sums series across threads and overridden labels. Prometheus treats a falling sum as a
// counter reset, so all parts of a sum are freed together.
import { WORKLOAD_SECONDS } from "./busy-time.ts";
import type { TableView } from "./prometheus.ts";
import { cellsOf, isOverflow, type SeriesAnnouncement } from "./series.ts";

export interface IdleSeriesDeps {
  tables(): readonly TableView[];
  /** See MetricRules.grouping(). */
  grouping(): (series: SeriesAnnouncement) => string;
  /** True while an export reads the tables. Cells must not be reused meanwhile. */
  isSumming(): boolean;
  /** Yields to other tasks. */
  pause(): Promise<void>;
}

const SERIES_PER_BATCH = 500;

interface Idle {
  readonly series: SeriesAnnouncement;
  readonly group: string;
  readonly cells: Float64Array;
}

export class IdleSeries {
  readonly #deps: IdleSeriesDeps;
  /** The sum of each series' cells at the last sweep. */
  readonly #totals = new WeakMap<SeriesAnnouncement, number>();

  constructor(deps: IdleSeriesDeps) {
    this.#deps = deps;
  }

  /** Frees the series that have not changed since the last call, and returns their number. */
  async sweep(): Promise<number> {
    const { tables, isSumming, pause } = this.#deps;
    const busy = new Set<string>();
    const found = new Map<TableView, readonly Idle[]>();
    for (const table of tables()) found.set(table, await this.#idleIn(table, busy));
    while (isSumming()) await pause();
    const now = tables();
    if (now.length !== found.size || now.some((table) => !found.has(table))) return 0;
    let count = 0;
    for (const [table, all] of found) {
      const idle = all.filter(({ group }) => !busy.has(group));
      if (idle.length === 0) continue;
      const dropped = new Set(idle.map(({ series }) => series));
      table.series = table.series.filter((one) => !dropped.has(one));
      table.free?.(
        Float64Array.from(idle.flatMap(({ series, cells }) => [series.index, ...cells])),
      );
      count += idle.length;
    }
    return count;
  }

  /** Returns the table's idle series, and adds the groups of the active ones to `busy`. */
  async #idleIn(table: TableView, busy: Set<string>): Promise<Idle[]> {
    const groupOf = this.#deps.grouping();
    const all = new Float64Array(table.memory);
    const idle: Idle[] = [];
    for (const [at, series] of table.series.entries()) {
      if (at % SERIES_PER_BATCH === 0) await this.#deps.pause();
      const { index, name, labels, type } = series;
      const isOfWorkload = labels["reporter"] !== undefined || name === WORKLOAD_SECONDS;
      if (type === "gauge" || (!isOfWorkload && !isOverflow(labels))) continue;
      const cells = all.slice(index, index + cellsOf(series));
      const total = cells.reduce((sum, cell) => sum + cell);
      const group = groupOf(series);
      if (this.#totals.get(series) === total) idle.push({ series, group, cells });
      else busy.add(group);
      this.#totals.set(series, total);
    }
    return idle;
  }
}
