// The metrics that a module defines. The module's name for one is only a label, so that it cannot
// write the agent's series. Definitions outlive a VM, so that restarts cannot add more series.
import type { PluginMetrics } from "#agent/plugin/deps.ts";
import type { GuestMemory } from "#agent/plugin/sandbox/guest-memory.ts";
import type { HostFunctions } from "#agent/plugin/sandbox/sandbox.ts";
import { requireStack } from "#agent/plugin/sandbox/trap.ts";
import { STATUS } from "./abi.ts";

const [COUNTER, GAUGE, HISTOGRAM] = [0, 1, 2];
const NAME_BYTES_MAX = 200;
const BUCKETS = [1, 5, 10, 50, 100, 500, 1_000, 5_000, 10_000, 100_000, 1_000_000];

interface Metric {
  readonly type: number;
  readonly series: { add(amount: number): void } | undefined;
  value: bigint;
}

export class CustomMetrics {
  readonly #plugin: string;
  /** Further names share the label `other`. An error would make the SDKs panic. */
  readonly #namesMax: number;
  readonly #table: PluginMetrics | undefined;
  readonly #ids = new Map<string, number>();
  readonly #metrics = new Map<number, Metric>();

  constructor(plugin: string, namesMax: number, table: PluginMetrics | undefined) {
    this.#namesMax = namesMax;
    this.#plugin = plugin;
    this.#table = table;
  }

  calls(memory: GuestMemory): HostFunctions {
    return {
      proxy_define_metric: (type, at, length, idOut) => {
        if (type !== COUNTER && type !== GAUGE && type !== HISTOGRAM) return STATUS.badArgument;
        const name = memory.string(at, Math.min(length, NAME_BYTES_MAX));
        memory.setU32(idOut, this.#define(type, name));
        return STATUS.ok;
      },
      proxy_increment_metric: (id, amount) => {
        const metric = this.#metrics.get(id);
        if (metric === undefined) return STATUS.notFound;
        if (metric.type === HISTOGRAM || (metric.type === COUNTER && amount < 0))
          return STATUS.badArgument;
        return add(metric, BigInt(amount));
      },
      proxy_record_metric: (id, signed) => {
        const metric = this.#metrics.get(id);
        if (metric === undefined) return STATUS.notFound;
        const value = BigInt.asUintN(64, BigInt(signed));
        return add(metric, metric.type === GAUGE ? value - metric.value : value);
      },
      proxy_get_metric: (id, out) => {
        const metric = this.#metrics.get(id);
        if (metric === undefined) return STATUS.notFound;
        if (metric.type === HISTOGRAM) return STATUS.badArgument;
        memory.setU64(out, metric.value);
        return STATUS.ok;
      },
    };
  }

  /** For scripts. `type` is proxy-wasm's. Adds or records `amount`, and returns the metric's value. */
  update(type: number, name: string, amount: bigint | undefined): bigint {
    const metric = this.#metrics.get(this.#define(type, name)) as Metric;
    if (amount !== undefined && (amount >= 0 || type === GAUGE)) add(metric, amount);
    return metric.value;
  }

  /** Removes an ended VM's share from the gauges. */
  resetGauges(): void {
    for (const metric of this.#metrics.values())
      if (metric.type === GAUGE) add(metric, -metric.value);
  }

  #define(type: number, given: string): number {
    const name = given.slice(0, NAME_BYTES_MAX).replace(/[^\w.=:/-]/g, "_");
    const key = `${type} ${name}`;
    const known = this.#ids.get(key);
    if (known !== undefined) return known;
    if (this.#ids.size >= this.#namesMax && name !== "other") return this.#define(type, "other");
    requireStack();
    const id = this.#ids.size + 1;
    this.#metrics.set(id, { type, series: this.#register(type, name), value: 0n });
    this.#ids.set(key, id);
    return id;
  }

  #register(type: number, metric: string): Metric["series"] {
    const labels = { plugin: this.#plugin, metric };
    if (type === COUNTER) return this.#table?.counter("ironmesh_plugin_custom_total", labels);
    if (type === GAUGE) return this.#table?.gauge("ironmesh_plugin_custom_gauge", labels);
    const histogram = this.#table?.histogram("ironmesh_plugin_custom_histogram", labels, BUCKETS);
    return { add: (value) => histogram?.observe(value) };
  }
}

function add(metric: Metric, amount: bigint): number {
  metric.value += amount;
  metric.series?.add(Number(amount));
  return STATUS.ok;
}
