// Retains the series tables of dead threads, so that no counter ever decreases. Only the most
// recent tables stay separate. Older ones are merged into one.
import type { TableView } from "./prometheus.ts";
import {
  cellsOf,
  SERIES_TABLE_DEFAULTS,
  type SeriesAnnouncement,
  type SeriesLabels,
} from "./series.ts";

/**
 * Number of tables that stay separate, so that EdgeSummary (which polls every few seconds) can read
 * their final growth.
 */
export const RECENT_MAX = 8;

export class RetiredTables {
  readonly #recent: TableView[] = [];
  #sum: TableView | undefined;

  add(table: TableView): void {
    this.#recent.push(table);
    if (this.#recent.length <= RECENT_MAX) return;
    const oldest = this.#recent.splice(0, 1);
    this.#sum = sumOf(this.#sum === undefined ? oldest : [this.#sum, ...oldest]);
  }

  get recent(): readonly TableView[] {
    return this.#recent;
  }
  get all(): readonly TableView[] {
    return this.#sum === undefined ? this.#recent : [this.#sum, ...this.#recent];
  }
}

const OVERFLOW: SeriesLabels = { overflow: "true" };

/**
 * Merges tables into one that is no larger than a thread's table. Series that do not fit are
 * counted without labels.
 */
export function sumOf(
  tables: readonly TableView[],
  cellsMax: number = SERIES_TABLE_DEFAULTS.cells,
): TableView {
  const allocated = new Map<string, SeriesAnnouncement>();
  const cells: number[] = [];
  const allocate = (one: SeriesAnnouncement, labels: SeriesLabels): number => {
    const key = `${one.name} ${cellsOf(one)} ${JSON.stringify(labels)}`;
    const known = allocated.get(key);
    if (known !== undefined) return known.index;
    const index = cells.length;
    const isFull = index + cellsOf(one) > cellsMax;
    // Metric names are a small fixed set, so overflow series exceed the limit by only a few cells.
    if (isFull && labels !== OVERFLOW) return allocate(one, OVERFLOW);
    allocated.set(key, { ...one, index, labels });
    for (let i = 0; i < cellsOf(one); i++) cells.push(0);
    return index;
  };
  for (const { memory, series } of tables) {
    const from = new Float64Array(memory);
    for (const one of series) {
      const at = allocate(one, one.labels);
      for (let i = 0; i < cellsOf(one); i++)
        cells[at + i] = (cells[at + i] ?? 0) + (from[one.index + i] ?? 0);
    }
  }
  const memory = new SharedArrayBuffer(cells.length * 8);
  new Float64Array(memory).set(cells);
  return { memory, series: [...allocated.values()] };
}
