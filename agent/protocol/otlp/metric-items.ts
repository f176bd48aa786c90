// Encodes metrics as OTLP `Metric` messages: cumulative sums and histograms, and gauges. They have no unit, so that no backend renames them.
// https://github.com/open-telemetry/opentelemetry-proto/blob/main/opentelemetry/proto/metrics/v1/metrics.proto
import { OtlpWriter } from "./otlp-writer.ts";

interface Point {
  readonly labels: { readonly [name: string]: string };
  /**
   * Upper bounds of the buckets. A histogram's cells are the count of each bucket, the count of
   * +Inf, and the sum.
   */
  readonly buckets: readonly number[] | undefined;
  readonly cells: Float64Array;
}

interface Metric {
  readonly name: string;
  readonly type: string;
  readonly help?: string | undefined;
  readonly samples: readonly Point[];
}

/** Wall clock times. The counters started at `startMs`. */
interface Times {
  readonly startMs: number;
  readonly nowMs: number;
}

/** A metric with more points is split into several messages. */
const ITEM_BYTES = 131_072;
const [GAUGE, SUM, HISTOGRAM] = [5, 7, 9];
const CUMULATIVE = 2;

/** Yields each message with the number of its data points. */
export function* metricItems(
  metrics: readonly Metric[],
  times: Times,
): Generator<readonly [item: Uint8Array, points: number]> {
  const writer = new OtlpWriter();
  for (const metric of metrics)
    for (let from = 0; from < metric.samples.length; ) {
      writer.length = 0;
      const count = writeMetric(writer, metric, from, times);
      from += count;
      yield [writer.written.slice(), count];
    }
}

/** Returns the number of points that it wrote. */
function writeMetric(
  writer: OtlpWriter,
  { name, type, help, samples }: Metric,
  from: number,
  times: Times,
): number {
  const field = { gauge: GAUGE, histogram: HISTOGRAM }[type] ?? SUM;
  writer.text(1, name);
  if (help !== undefined) writer.text(2, help);
  const data = writer.open(field);
  let at = from;
  for (; at < samples.length && writer.length < ITEM_BYTES; at++) {
    const point = writer.open(1);
    if (field !== GAUGE) writer.time(2, times.startMs);
    writer.time(3, times.nowMs);
    writePoint(writer, samples[at] as Point);
    writer.close(point);
  }
  if (field !== GAUGE) writer.number(2, CUMULATIVE);
  if (field === SUM) writer.number(3, 1); // is_monotonic
  writer.close(data);
  return at - from;
}

function writePoint(writer: OtlpWriter, { labels, buckets, cells }: Point): void {
  for (const [key, value] of Object.entries(labels))
    if (value !== "") writer.attribute(buckets === undefined ? 7 : 9, key, value);
  if (buckets === undefined) {
    writer.double(4, cells[0] ?? 0);
    return;
  }
  const counts = cells.subarray(0, -1);
  writer.fixed64(
    4,
    counts.reduce((sum, count) => sum + count, 0),
  );
  writer.double(5, cells.at(-1) ?? 0);
  const packedCounts = writer.open(6);
  for (const count of counts) writer.fixed64(0, count);
  writer.close(packedCounts);
  const packedBounds = writer.open(7);
  for (const bound of buckets) writer.double(0, bound);
  writer.close(packedBounds);
}
