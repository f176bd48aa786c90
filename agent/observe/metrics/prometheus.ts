// Sums the series tables of all threads and renders them as Prometheus text (exposition format
// 0.0.4). A scrape sees one agent, regardless of its thread count.
import { HISTOGRAM_BOUNDS } from "#agent/api/session/edges.ts";
import { bucketIndex } from "#agent/base/quantile.ts";
import {
  cellsOf,
  type DroppedSeries,
  isBreakdown,
  type SeriesAnnouncement,
  type SeriesLabels,
  type SeriesType,
} from "./series.ts";

export const PROMETHEUS_TEXT = "text/plain; version=0.0.4; charset=utf-8";

/** The main thread's view of one thread's table: its memory and the series announced so far. */
export interface TableView {
  readonly memory: SharedArrayBuffer;
  /** Append-only. The list is replaced when idle series are dropped (idle-series.ts). */
  series: readonly SeriesAnnouncement[];
  /** Forwards to SeriesTable.free(). Absent if the table no longer has a writer. */
  free?(dropped: DroppedSeries): void;
}

/** The values of one series at one moment. Cells and buckets are laid out as in SeriesAnnouncement. */
export interface Sample {
  readonly labels: SeriesLabels;
  readonly buckets: readonly number[] | undefined;
  readonly cells: Float64Array;
}

export interface Family {
  readonly name: string;
  readonly type: SeriesType | "untyped";
  readonly help?: string | undefined;
  readonly samples: readonly Sample[];
}

/** Returns the labels under which a series is exported, or undefined to omit it. */
export type Relabel = (series: SeriesAnnouncement) => SeriesLabels | undefined;

/**
 * Sums the series that Prometheus would treat as one. Prometheus ignores empty labels and label
 * order.
 */
export class FamilySums {
  readonly #families = new Map<string, { type: SeriesType; samples: Map<string, Sample> }>();

  add({ memory, series }: TableView, relabel?: Relabel): void {
    const from = new Float64Array(memory);
    for (const one of series) {
      if (isBreakdown(one.name)) continue;
      const labels = relabel === undefined ? one.labels : relabel(one);
      if (labels === undefined) continue;
      const family = this.#families.get(one.name) ?? { type: one.type, samples: new Map() };
      this.#families.set(one.name, family);
      add(family.samples, { ...one, labels }, from);
    }
  }

  /** Sorted by name. */
  get families(): Family[] {
    return [...this.#families]
      .map(([name, { type, samples }]) => ({ name, type, samples: [...samples.values()] }))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
  }
}

/** Sums synchronously, so use it only for small tables. */
export function sumFamilies(tables: readonly TableView[]): Family[] {
  const sums = new FamilySums();
  for (const table of tables) sums.add(table);
  return sums.families;
}

function add(samples: Map<string, Sample>, series: SeriesAnnouncement, from: Float64Array): void {
  const { name, labels, index, buckets: counted = [] } = series;
  // Durations are counted in finer buckets than Istio exports.
  const isMerged = name.endsWith("_duration_milliseconds");
  const buckets = isMerged ? HISTOGRAM_BOUNDS : series.buckets;
  const key = keyOf(labels);
  const size = cellsOf({ buckets });
  const sample = samples.get(key) ?? { labels, buckets, cells: new Float64Array(size) };
  samples.set(key, sample);
  const { cells } = sample;
  const countedSize = cellsOf(series);
  for (let i = 0; i < countedSize; i++) {
    const bound = isMerged ? counted[i] : undefined;
    // +Inf and the sum are the last cells in both layouts.
    const at = bound === undefined ? i + size - countedSize : bucketIndex(HISTOGRAM_BOUNDS, bound);
    cells[at] = (cells[at] as number) + (from[index + i] as number);
  }
}

const keyOf = (labels: SeriesLabels): string =>
  JSON.stringify(
    Object.entries(labels)
      .filter(([, value]) => value !== "")
      .sort(([a], [b]) => (a < b ? -1 : 1)),
  );

/** A family whose values are read at the time of the scrape. */
export const familyOf = (
  name: string,
  type: Exclude<Family["type"], "histogram">,
  help: string,
  values: number | readonly (readonly [labels: SeriesLabels, value: number])[],
): Family => ({
  name,
  type,
  help,
  samples: (typeof values === "number" ? [[{}, values] as const] : values).map(
    ([labels, value]) => ({ labels, buckets: undefined, cells: Float64Array.of(value) }),
  ),
});

/**
 * Approximate chunk size. A full table renders as 200 MB of text, which must never be one string.
 */
const PIECE_CHARS = 65_536;

export function* prometheusPieces(families: readonly Family[]): Generator<string> {
  let text = "";
  for (const { name, type, help, samples } of families) {
    if (samples.length === 0) continue;
    if (help !== undefined) text += `# HELP ${name} ${help}\n`;
    text += `# TYPE ${name} ${type}\n`;
    for (const sample of samples) {
      text += type === "histogram" ? histogramLines(name, sample) : plainLine(name, sample);
      if (text.length < PIECE_CHARS) continue;
      yield text;
      text = "";
    }
  }
  if (text !== "") yield text;
}

/** Renders one string, so use it only for small tables. */
export const renderPrometheus = (tables: readonly TableView[]): string =>
  [...prometheusPieces(sumFamilies(tables))].join("");

const plainLine = (name: string, { labels, cells }: Sample): string =>
  `${name}${braced(labelText(labels))} ${cells[0] ?? 0}\n`;

function histogramLines(name: string, { labels, buckets = [], cells }: Sample): string {
  const base = labelText(labels);
  const and = base === "" ? "" : ",";
  let text = "";
  let count = 0;
  for (let i = 0; i <= buckets.length; i++) {
    count += cells[i] ?? 0;
    text += `${name}_bucket{${base}${and}le="${buckets[i] ?? "+Inf"}"} ${count}\n`;
  }
  text += `${name}_sum${braced(base)} ${cells[buckets.length + 1] ?? 0}\n`;
  return `${text}${name}_count${braced(base)} ${count}\n`;
}

const braced = (labels: string): string => (labels === "" ? "" : `{${labels}}`);

function labelText(labels: SeriesLabels): string {
  const parts: string[] = [];
  for (const [name, value] of Object.entries(labels)) parts.push(`${name}="${escaped(value)}"`);
  return parts.join(",");
}

const escaped = (value: string): string =>
  value.replace(/[\\"\n]/g, (c) => (c === "\n" ? "\\n" : `\\${c}`));
