// Frees the traffic series that have not counted for a long time, so that departed workloads and old versions do not fill the tables.
// An export adds series up, across threads and overridden labels. Prometheus reads a falling sum as a restart, so all parts of a sum go together.
import type { TableView } from "./prometheus.ts";
import { cellsOf, isOverflow, type SeriesAnnouncement } from "./series.ts";

export interface IdleSeriesDeps {
  tables(): readonly TableView[];
  /** See MetricRules.grouping(). */
  grouping(): (series: SeriesAnnouncement) => string;
  /** An export is reading the tables, and must not meet a reused cell. */
  isSumming(): boolean;
  /** Resolves after other tasks have had a turn. */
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

  /** Adds the groups of the other series to `busy`. */
  async #idleIn(table: TableView, busy: Set<string>): Promise<Idle[]> {
    const groupOf = this.#deps.grouping();
    const all = new Float64Array(table.memory);
    const idle: Idle[] = [];
    for (const [at, series] of table.series.entries()) {
      if (at % SERIES_PER_BATCH === 0) await this.#deps.pause();
      const { index, labels, type } = series;
      if (type === "gauge" || (labels["reporter"] === undefined && !isOverflow(labels))) continue;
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
