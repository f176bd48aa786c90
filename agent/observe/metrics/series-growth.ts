// Transfers the counters of an old process into the metrics of the serving agent (ADR 80). Only
// deltas are sent, so each count appears once.
import type { TableView } from "./prometheus.ts";
import {
  type DroppedSeries,
  isTagged,
  SERIES_TABLE_DEFAULTS,
  type SeriesAnnouncement,
  SeriesTable,
} from "./series.ts";

export interface GrownSeries extends Omit<SeriesAnnouncement, "index"> {
  /** The growth of each cell of the series. */
  readonly cells: readonly number[];
}

export class SeriesGrowth {
  /** Cell values at the last take(), keyed by series index. */
  readonly #seen = new WeakMap<SharedArrayBuffer, Map<number, Float64Array>>();

  /** Counters and histograms that grew since the last call. */
  take(tables: readonly TableView[]): GrownSeries[] {
    const grown: GrownSeries[] = [];
    for (const { memory, series } of tables) {
      const seen = this.#seen.getOrInsertComputed(memory, () => new Map<number, Float64Array>());
      const all = new Float64Array(memory);
      for (const { index, ...named } of series) {
        const size = named.buckets === undefined ? 1 : named.buckets.length + 2;
        const before = seen.get(index) ?? new Float64Array(size);
        if (named.type === "gauge" || before.every((cell, at) => cell === all[index + at]))
          continue;
        const now = all.slice(index, index + size);
        seen.set(index, now);
        grown.push({ ...named, cells: Array.from(now, (cell, at) => cell - (before[at] ?? 0)) });
      }
    }
    return grown;
  }
}

/** Accumulates all reported deltas in a table of the default size. */
export class GrownTable implements TableView {
  series: SeriesAnnouncement[] = [];
  readonly #table = new SeriesTable(SERIES_TABLE_DEFAULTS, (one) => this.series.push(one));
  readonly memory = this.#table.memory;
  readonly #bounds = new Map<string, string>();

  free(dropped: DroppedSeries): void {
    this.#table.free(dropped);
  }

  add(grown: GrownSeries): void {
    const bounds = String(grown.buckets);
    // Two builds may use different buckets for one histogram. The first one reported wins.
    const key = `${grown.name} ${isTagged(grown.labels)}`;
    if ((this.#bounds.get(key) ?? bounds) !== bounds) return;
    this.#bounds.set(key, bounds);
    this.#table.add(grown, grown.cells);
  }
}
