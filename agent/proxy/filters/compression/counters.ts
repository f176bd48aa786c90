// The metrics of one Compression resource. A series appears with its first count.
import type { Encoding } from "#agent/contracts/filters/content-encoder.ts";
import type { Counter, SeriesTable } from "#agent/observe/metrics/series.ts";

type Outcome = "compressed" | "not_smaller" | "cpu_limit" | "stream_limit";

export class CompressionCounters {
  readonly inputBytes: Counter;
  readonly outputBytes: Counter;
  readonly #policy: string;
  readonly #metrics: SeriesTable;
  readonly #responses: Record<Encoding["name"], { [result in Outcome]?: Counter }> = {
    zstd: {},
    br: {},
    gzip: {},
  };

  constructor(policy: string, metrics: SeriesTable) {
    this.#policy = policy;
    this.#metrics = metrics;
    this.inputBytes = metrics.counter("ironmesh_compression_input_bytes_total", { policy });
    this.outputBytes = metrics.counter("ironmesh_compression_output_bytes_total", { policy });
  }

  count({ name: encoding }: Encoding, result: Outcome): undefined {
    const counters = this.#responses[encoding];
    counters[result] ??= this.#metrics.counter("ironmesh_compression_responses_total", {
      policy: this.#policy,
      encoding,
      result,
    });
    counters[result].add();
  }
}
