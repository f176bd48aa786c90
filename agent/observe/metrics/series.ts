// Metric series. Each thread owns a table of doubles in shared memory and writes it without locks; the main thread reads all
// tables and adds them up (agent/observe/metrics/prometheus.ts). A series is registered once, off the hot path, and is then an
// index: counting is an add. What a series is called travels to the reader through `announce`, not through the memory.
import { assert } from "../../base/assert.ts";

export type SeriesType = "counter" | "gauge" | "histogram";
export type SeriesLabels = { readonly [name: string]: string };

/** What a reader must know to make sense of the cells at `index`. */
export interface SeriesAnnouncement {
  readonly index: number;
  readonly name: string;
  readonly type: SeriesType;
  readonly labels: SeriesLabels;
  /** Upper bounds, ascending, without +Inf. Histograms take buckets.length + 2 cells: one a bucket, +Inf, then the sum. */
  readonly buckets: readonly number[] | undefined;
}

export interface SeriesTableConfig {
  /** How many doubles the table holds. Default 262,144 (2 MiB, touched only as used; a kind of request takes 64). Series that do not fit lose
   *  labels (see overflowOf), so a flood of labels costs detail and never memory. */
  readonly cells: number;
}
export const SERIES_TABLE_DEFAULTS: SeriesTableConfig = { cells: 262_144 };

/** Series that the reader has dropped: the index of each, followed by its cells as the reader saw them. */
export type DroppedSeries = Float64Array;

/** The cells of one series. */
interface Allocation {
  /** FREED: its counters must ask for a new place. */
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
  /** Indexes of freed series, by their number of cells. */
  readonly #freed = new Map<number, number[]>();
  readonly #announce: (series: SeriesAnnouncement) => void;
  #used = 0;

  constructor(config: SeriesTableConfig, announce: (series: SeriesAnnouncement) => void) {
    this.memory = new SharedArrayBuffer(config.cells * 8);
    this.#cells = new Float64Array(this.memory);
    this.#announce = announce;
  }

  /** Registers the series, or finds it again. Not for the hot path: keep the returned object. */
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

  /** Adds to each cell of a series that another process has counted. */
  add(
    { name, type, labels, buckets }: Omit<SeriesAnnouncement, "index">,
    by: readonly number[],
  ): void {
    const { index } = this.#register(name, type, labels, buckets);
    for (const [at, amount] of by.entries())
      this.#cells[index + at] = (this.#cells[index + at] as number) + amount;
  }

  /** Frees these series for others. A count that the reader has not seen begins the series anew. */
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
      const freed = this.#freed.get(size) ?? [];
      this.#freed.set(size, freed);
      freed.push(index);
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
    const isLastResort = isOverflow(labels) && labels["reporter"] === undefined;
    const limit = isLastResort ? this.#cells.length : this.#limitFor(labels);
    const found = this.#allocate(cellsOf({ buckets }), limit);
    if (found === undefined && !isLastResort)
      return this.#register(name, type, overflowOf(labels), buckets);
    const index = found ?? this.#cells.length; // past the end: typed arrays ignore such writes
    const allocation = { index, key, series: { index, name, type, labels, buckets } };
    if (found === undefined) return allocation;
    this.#byKey.set(key, allocation);
    this.#byIndex.set(index, allocation);
    this.#announce(allocation.series);
    return allocation;
  }

  /** Undefined: the first `room` cells have no space for it. */
  #allocate(size: number, limit: number): number | undefined {
    const freed = this.#freed.get(size) ?? [];
    const at = freed.findLastIndex((index) => index + size <= limit);
    if (at >= 0) return freed.splice(at, 1)[0];
    if (this.#used + size > limit) return undefined;
    this.#used += size;
    return this.#used - size;
  }

  #limitFor(labels: SeriesLabels): number {
    const limit = this.#cells.length - OVERFLOW_CELLS;
    return isDetailed(labels) ? limit * DETAILED_SHARE : limit;
  }
}

/** Kept for the overflow series of each metric name. */
const OVERFLOW_CELLS = 512;
/** The rest of a table is for folded traffic series and the agent's own metrics. */
const DETAILED_SHARE = 7 / 8;

export const isOverflow = (labels: SeriesLabels): boolean => labels["overflow"] !== undefined;
const isDetailed = (labels: SeriesLabels): boolean =>
  labels["reporter"] !== undefined && !isOverflow(labels);

/** A traffic series first loses its peer, and keeps the labels that error alerts read. Any other series loses all labels. */
function overflowOf(labels: SeriesLabels): SeriesLabels {
  if (!isDetailed(labels)) return { overflow: "true" };
  const own = `${labels["reporter"]}_workload`;
  const kept = Object.entries(labels).filter(
    ([name]) => name.startsWith(own) || KEPT_IN_OVERFLOW.test(name),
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
    let i = 0;
    while (i < buckets.length && value > (buckets[i] as number)) i++;
    const at = index + i;
    this.#cells[at] = (this.#cells[at] as number) + 1;
    const sum = index + buckets.length + 1;
    this.#cells[sum] = (this.#cells[sum] as number) + value;
  }
}
