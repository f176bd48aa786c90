// Applies the `metrics` overrides of Telemetry resources at export time. The tables stay unchanged,
// because the graph and `meshctl adopt` read them.
import { accountOf, SYSTEM_NAMESPACE } from "../../api/schema/spiffe.ts";
import { taskWorkloadOf } from "../../base/task-mark.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import type { MetricsProvider } from "../../policy/telemetry.ts";
import type { Relabel } from "./prometheus.ts";
import type { SeriesAnnouncement, SeriesLabels } from "./series.ts";

type Providers = readonly MetricsProvider[];
export type MetricsTarget = NonNullable<MetricsProvider["export"]>;

const ONLY_SCRAPED: Providers = [{ overrides: [] }];
/** Includes removed workloads. The oldest is evicted first. */
const WORKLOADS_MAX = 4_096;

export class MetricRules {
  #ofHost = ONLY_SCRAPED;
  /**
   * Keyed by `NAMESPACE/NAME`. A removed workload's series may stay in the tables, so its rules
   * stay too.
   */
  readonly #ofWorkloads = new Map<string, Providers>();
  /**
   * One target per collector, with the shortest interval that the host or a workload configures.
   */
  targets: readonly MetricsTarget[] = [];

  update({ host, workloads }: Pick<Snapshot, "host" | "workloads">): void {
    this.#ofHost = host.telemetry?.metrics ?? ONLY_SCRAPED;
    for (const { name, namespace, labels, telemetry } of workloads) {
      const key = `${namespace}/${taskWorkloadOf(name, labels) ?? name}`;
      this.#ofWorkloads.delete(key);
      this.#ofWorkloads.set(key, telemetry?.metrics ?? ONLY_SCRAPED);
    }
    for (const key of this.#ofWorkloads.keys()) {
      if (this.#ofWorkloads.size <= WORKLOADS_MAX) break;
      this.#ofWorkloads.delete(key);
    }
    const all = [host, ...workloads]
      .flatMap(({ telemetry }) => telemetry?.metrics ?? [])
      .flatMap((one) => one.export ?? [])
      .sort((a, b) => b.intervalMs - a.intervalMs);
    this.targets = [...new Map(all.map((one) => [one.collector.name, one])).values()];
  }

  /**
   * Whether the agent's own metrics are exported to `collector`. Undefined means a Prometheus
   * scrape.
   */
  getsAgentMetrics(collector: string | undefined): boolean {
    return (
      collector === undefined ||
      this.#ofHost.some((one) => one.export?.collector.name === collector)
    );
  }

  /** `collector` is a collector's name, or undefined for a Prometheus scrape. */
  relabelFor(collector: string | undefined): Relabel {
    return (series) => {
      const { labels } = series;
      const side = labels["reporter"];
      if (side === undefined) return this.getsAgentMetrics(collector) ? labels : undefined;
      const owner = `${labels[`${side}_workload_namespace`]}/${labels[`${side}_workload`]}`;
      const providers = this.#ofWorkloads.get(owner) ?? this.#ofHost;
      const provider = providers.find((one) => one.export?.collector.name === collector);
      return provider && overridden({ ...series, labels: withNamedCaller(labels) }, provider);
    };
  }

  /** Returns a function that gives the same key to all series that any export may sum. */
  grouping(): (series: SeriesAnnouncement) => string {
    const tags = [this.#ofHost, ...this.#ofWorkloads.values()]
      .flat()
      .flatMap(({ overrides }) => overrides.flatMap((one) => one.tags));
    const ignored = new Set(tags.map(([name]) => name));
    return ({ name, labels }) =>
      `${name} ${Object.entries(withNamedCaller(labels)).filter(([label]) => !ignored.has(label))}`;
  }
}

/**
 * Agents identify remote workloads only by their endpoints. A client without an endpoint is named
 * after its verified service account.
 */
function withNamedCaller(labels: SeriesLabels): SeriesLabels {
  if (labels["source_workload"] !== "unknown") return labels;
  const [namespace, name] = accountOf(labels["source_principal"] ?? "")?.split("/") ?? [];
  if (name === undefined || namespace === SYSTEM_NAMESPACE) return labels;
  return { ...labels, source_workload: name, source_canonical_service: name };
}

function overridden(
  { name, labels }: SeriesAnnouncement,
  { overrides }: MetricsProvider,
): SeriesLabels | undefined {
  const matching = overrides.filter(
    ({ metric = name, reporter = labels["reporter"] }) =>
      metric === name && reporter === labels["reporter"],
  );
  if (matching.length === 0) return labels;
  if (matching.findLast(({ isDisabled }) => isDisabled !== undefined)?.isDisabled) return undefined;
  const all = new Map([...Object.entries(labels), ...matching.flatMap(({ tags }) => tags)]);
  return Object.fromEntries([...all].filter(([, value]) => value !== ""));
}
