// Lock-free counters, gauges and histograms. Each thread writes its own table of doubles in shared
// memory, and the main thread sums all tables (prometheus.ts). A series is registered once, off the
// hot path; after that, counting is one addition at an index. Names and labels reach the reader
// through `announce`, not through the memory.
import { assert } from "#agent/base/assert.ts";
import { bucketIndex } from "#agent/base/quantile.ts";

export type SeriesType = "counter" | "gauge" | "histogram";
export type SeriesLabels = { readonly [name: string]: string };

/** Describes the cells at `index` to the reader. */
export interface SeriesAnnouncement {
  readonly index: number;
  readonly name: string;
  readonly type: SeriesType;
  readonly labels: SeriesLabels;
  /**
   * Ascending upper bounds, without +Inf. A histogram uses buckets.length + 2 cells: one per
   * bucket, +Inf, then the sum.
   */
  readonly buckets: readonly number[] | undefined;
}

export interface SeriesTableConfig {
  /**
   * Capacity in doubles. Default 524,288 (4 MiB, paged in as used; one request outcome takes about 128).
   * Series that do not fit lose labels (see overflowOf), so high cardinality costs detail but never
   * memory.
   */
  readonly cells: number;
}
export const SERIES_TABLE_DEFAULTS: SeriesTableConfig = { cells: 524_288 };

/**
 * Series that the reader has dropped: each index, followed by the cell values that the reader last
 * saw.
 */
export type DroppedSeries = Float64Array;

/** The cells of one series. */
interface Allocation {
  /** FREED if the series was dropped. Its counters must then allocate again. */
  index: number;
  readonly key: string;
  readonly series: SeriesAnnouncement;
}
const FREED = -1;

export const cellsOf = ({ buckets }: Pick<SeriesAnnouncement, "buckets">): number =>
  buckets === undefined ? 1 : buckets.length + 2;

export class SeriesTable {
  readonly memory: SharedArrayBuffer;
  readonly #cells: Float64Array;
  readonly #byKey = new Map<string, Allocation>();
  readonly #byIndex = new Map<number, Allocation>();
  /** Indexes of freed series, keyed by size in cells. */
  readonly #freed = new Map<number, number[]>();
  readonly #announce: (series: SeriesAnnouncement) => void;
  /** The number of series with TAGS_LABEL, by namespace. The key "" has their sum. */
  readonly #tagged = new Map<string, number>();
  #breakdownSeries = 0;
  #faultSeries = 0;
  #used = 0;

  constructor(config: SeriesTableConfig, announce: (series: SeriesAnnouncement) => void) {
    this.memory = new SharedArrayBuffer(config.cells * 8);
    this.#cells = new Float64Array(this.memory);
    this.#announce = announce;
  }

  /**
   * Registers the series, or returns the existing one. Too slow for the hot path: store the
   * returned object.
   */
  counter(name: string, labels: SeriesLabels = {}): Counter {
    return new Counter(this.#cells, () => this.#register(name, "counter", labels, undefined));
  }

  gauge(name: string, labels: SeriesLabels = {}): Gauge {
    return new Gauge(this.#cells, this.#register(name, "gauge", labels, undefined).index);
  }

  histogram(name: string, labels: SeriesLabels, buckets: readonly number[]): Histogram {
    return new Histogram(
      this.#cells,
      () => this.#register(name, "histogram", labels, buckets),
      buckets,
    );
  }

  /** Adds counts from another process to each cell of a series. */
  add(
    { name, type, labels, buckets }: Omit<SeriesAnnouncement, "index">,
    by: readonly number[],
  ): void {
    const { index } = this.#register(name, type, labels, buckets);
    for (const [at, amount] of by.entries())
      this.#cells[index + at] = (this.#cells[index + at] as number) + amount;
  }

  /**
   * Frees these series for reuse. A series with counts that the reader has not seen is registered
   * again with those counts.
   */
  free(dropped: DroppedSeries): void {
    for (let at = 0; at < dropped.length; ) {
      const index = dropped[at++] as number;
      const allocation = this.#byIndex.get(index);
      assert(allocation !== undefined, "the reader drops an announced series once");
      const size = cellsOf(allocation.series);
      const cells = this.#cells.subarray(index, index + size);
      const unseen = Array.from(cells, (cell) => cell - (dropped[at++] as number));
      cells.fill(0);
      allocation.index = FREED;
      this.#byIndex.delete(index);
      this.#byKey.delete(allocation.key);
      this.#countTagged(allocation.series.labels, -1);
      this.#countPooled(allocation.series.name, -1);
      this.#freed.getOrInsert(size, []).push(index);
      if (unseen.some((amount) => amount !== 0)) this.add(allocation.series, unseen);
    }
  }

  #register(
    name: string,
    type: SeriesType,
    labels: SeriesLabels,
    buckets: readonly number[] | undefined,
  ): Allocation {
    const key = `${name} ${JSON.stringify(labels)}`;
    const known = this.#byKey.get(key);
    if (known !== undefined) return known;
    if (labels[TAGS_LABEL] !== undefined && !this.#hasRoomForTags(labels)) {
      const { [TAGS_LABEL]: _, ...withoutTags } = labels;
      return this.#register(name, type, withoutTags, buckets);
    }
    if (isBreakdown(name) && "name" in labels && this.#isPoolFull(name)) {
      const { name: _, ...withoutName } = labels;
      return this.#register(name, type, withoutName, buckets);
    }
    const isLastResort = isOverflow(labels) && labels["reporter"] === undefined;
    const limit = this.#limitFor(labels, isLastResort);
    const found = this.#allocate(cellsOf({ buckets }), limit);
    if (found === undefined && !isLastResort && !isBreakdown(name))
      return this.#register(name, type, overflowOf(labels), buckets);
    const index = found ?? this.#cells.length; // past the end: typed arrays ignore such writes
    const allocation = { index, key, series: { index, name, type, labels, buckets } };
    if (found === undefined) return allocation;
    this.#byKey.set(key, allocation);
    this.#byIndex.set(index, allocation);
    this.#countTagged(labels, 1);
    this.#countPooled(name, 1);
    this.#announce(allocation.series);
    return allocation;
  }

  #isPoolFull(name: string): boolean {
    const limit = name === FAULT_SERIES ? FAULT_SERIES_MAX : BREAKDOWN_SERIES_MAX;
    return this.#countPooled(name, 0) >= limit;
  }

  /** Returns the new number. */
  #countPooled(name: string, change: number): number {
    if (name === FAULT_SERIES) this.#faultSeries += change;
    else if (isBreakdown(name)) this.#breakdownSeries += change;
    return name === FAULT_SERIES ? this.#faultSeries : this.#breakdownSeries;
  }

  #hasRoomForTags(labels: SeriesLabels): boolean {
    const [all = 0, own = 0] = [this.#tagged.get(""), this.#tagged.get(namespaceOf(labels))];
    return all < TAGGED_SERIES_MAX && own < NAMESPACE_TAGGED_SERIES_MAX;
  }

  #countTagged(labels: SeriesLabels, change: number): void {
    if (labels[TAGS_LABEL] === undefined) return;
    for (const key of ["", namespaceOf(labels)])
      this.#tagged.set(key, (this.#tagged.get(key) ?? 0) + change);
  }

  /** Returns undefined if there is no space within the first `limit` cells. */
  #allocate(size: number, limit: number): number | undefined {
    const freed = this.#freed.get(size) ?? [];
    const at = freed.findLastIndex((index) => index + size <= limit);
    if (at >= 0) return freed.splice(at, 1)[0];
    if (this.#used + size > limit) return undefined;
    this.#used += size;
    return this.#used - size;
  }

  #limitFor(labels: SeriesLabels, isLastResort: boolean): number {
    // The standard series has the same counts, and an export could not tell the two apart.
    if (isLastResort) return isTagged(labels) ? 0 : this.#cells.length;
    const limit = this.#cells.length - OVERFLOW_CELLS;
    return isDetailed(labels) ? limit * DETAILED_SHARE : limit;
  }
}

/** Reserved for the overflow series of each metric name. */
const OVERFLOW_CELLS = 512;
/**
 * Share of a table for fully labelled traffic series. The rest is for overflowed traffic series and
 * the agent's own metrics.
 */
const DETAILED_SHARE = 7 / 8;

/**
 * Marks a tagged series, which repeats the counts of a standard series for the expression tags of
 * one provider. The value is the collector's name, or empty for the metrics port.
 */
export const PROVIDER_LABEL = "__provider";
/** The tags of a tagged series, as JSON pairs of name and value. Absent beyond the limits below. */
export const TAGS_LABEL = "__tags";
/** Clients choose the values, so a namespace must not fill the table with them. */
export const NAMESPACE_TAGGED_SERIES_MAX = 2_048;
const TAGGED_SERIES_MAX = 6_144;

/** The prefix of the series that only edge reports have, such as those of breakdown.ts. */
export const BREAKDOWN_SERIES = "breakdown";
/** 17 % of a table. Further series lose their `name` label. */
export const BREAKDOWN_SERIES_MAX = 1_024;
/** The series of fault-counters.ts. Programs choose some of their names, so they have their own limit. */
export const FAULT_SERIES = `${BREAKDOWN_SERIES}_faults`;
const FAULT_SERIES_MAX = 512;
/** The outcomes of requests that have already counted as abandoned. */
export const LATE_SERIES = `${BREAKDOWN_SERIES}_late`;
export const isBreakdown = (name: string): boolean => name.startsWith(BREAKDOWN_SERIES);

export const isTagged = (labels: SeriesLabels): boolean => labels[PROVIDER_LABEL] !== undefined;
const namespaceOf = (labels: SeriesLabels): string =>
  labels[`${labels["reporter"]}_workload_namespace`] ?? "unknown";

export const isOverflow = (labels: SeriesLabels): boolean => labels["overflow"] !== undefined;
const isDetailed = (labels: SeriesLabels): boolean =>
  labels["reporter"] !== undefined && !isOverflow(labels);

/**
 * A traffic series first loses its peer labels, and retains those that error alerts use. Any other
 * series loses all labels.
 */
function overflowOf(labels: SeriesLabels): SeriesLabels {
  const own = `${labels["reporter"]}_workload`;
  const kept = Object.entries(labels).filter(
    ([name]) =>
      name === PROVIDER_LABEL ||
      (isDetailed(labels) && (name.startsWith(own) || KEPT_IN_OVERFLOW.test(name))),
  );
  return { ...Object.fromEntries(kept), overflow: "true" };
}
const KEPT_IN_OVERFLOW =
  /^(?:reporter|destination_service|request_protocol|response_code|response_flags|grpc_response_status)$/;

export class Counter {
  readonly #cells: Float64Array;
  readonly #find: () => Allocation;
  #allocation: Allocation;

  constructor(cells: Float64Array, find: () => Allocation) {
    this.#cells = cells;
    this.#find = find;
    this.#allocation = find();
  }

  add(amount = 1): void {
    if (this.#allocation.index === FREED) this.#allocation = this.#find();
    const { index } = this.#allocation;
    this.#cells[index] = (this.#cells[index] as number) + amount;
  }
}

export class Gauge {
  readonly #cells: Float64Array;
  readonly #index: number;

  constructor(cells: Float64Array, index: number) {
    this.#cells = cells;
    this.#index = index;
  }

  add(amount: number): void {
    this.#cells[this.#index] = (this.#cells[this.#index] as number) + amount;
  }
  set(value: number): void {
    this.#cells[this.#index] = value;
  }
}

export class Histogram {
  readonly #cells: Float64Array;
  readonly #find: () => Allocation;
  #allocation: Allocation;
  readonly #buckets: readonly number[];

  constructor(cells: Float64Array, find: () => Allocation, buckets: readonly number[]) {
    this.#cells = cells;
    this.#find = find;
    this.#allocation = find();
    this.#buckets = buckets;
  }

  observe(value: number): void {
    if (this.#allocation.index === FREED) this.#allocation = this.#find();
    const { index } = this.#allocation;
    const buckets = this.#buckets;
    const at = index + bucketIndex(buckets, value);
    this.#cells[at] = (this.#cells[at] as number) + 1;
    const sum = index + buckets.length + 1;
    this.#cells[sum] = (this.#cells[sum] as number) + value;
  }
}
