// Applies the `metrics` overrides of Telemetry resources at export time. The tables stay unchanged,
// because the graph and `meshctl adopt` read them.
import { accountOf, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { ISTIO_METRICS } from "#agent/api/telemetry/metric-tags.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { isPartnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { MetricsOverride, MetricsProvider } from "#agent/policy/telemetry.ts";
import type { Relabel } from "./prometheus.ts";
import {
  PROVIDER_LABEL,
  type SeriesAnnouncement,
  type SeriesLabels,
  TAGS_LABEL,
} from "./series.ts";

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
    this.#ofHost = distinct(host.telemetry?.metrics);
    for (const { name, namespace, labels, telemetry } of workloads) {
      const key = `${namespace}/${taskWorkloadOf(name, labels) ?? name}`;
      this.#ofWorkloads.delete(key);
      this.#ofWorkloads.set(key, distinct(telemetry?.metrics));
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

  /** `owner` is the `NAMESPACE/NAME` of the reporting workload. */
  providersOf(owner: string): Providers {
    return this.#ofWorkloads.get(owner) ?? this.#ofHost;
  }

  /** `collector` is a collector's name, or undefined for a Prometheus scrape. */
  relabelFor(collector: string | undefined): Relabel {
    return (series) => {
      const { labels } = series;
      const side = labels["reporter"];
      if (side === undefined) return this.getsAgentMetrics(collector) ? labels : undefined;
      const owner = `${labels[`${side}_workload_namespace`]}/${labels[`${side}_workload`]}`;
      const provider = this.providersOf(owner).find(
        (one) => one.export?.collector.name === collector,
      );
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

/** Several providers may stand for the metrics port. The first applies. */
const distinct = (all = ONLY_SCRAPED): Providers =>
  all.filter((one) => one.export !== undefined || one === all.find((other) => !other.export));

/**
 * Agents identify remote workloads only by their endpoints. A client without an endpoint is named
 * after its verified service account, unless it is a partner's.
 */
function withNamedCaller(labels: SeriesLabels): SeriesLabels {
  if (labels["source_workload"] !== "unknown") return labels;
  if (isPartnerNamespace(labels["source_workload_namespace"] ?? "")) return labels;
  const [namespace, name] = accountOf(labels["source_principal"] ?? "")?.split("/") ?? [];
  if (name === undefined || namespace === SYSTEM_NAMESPACE) return labels;
  return { ...labels, source_workload: name, source_canonical_service: name };
}

type Tags = ReadonlyMap<string, MetricsOverride["tags"][number][1]>;

const NO_TAGS: Tags = new Map();
const TAKES_EXPRESSIONS = new Set<string>(Object.values(ISTIO_METRICS));

/** The tags that the overrides set for a metric. Undefined if they disable it. */
function tagsOf({ overrides }: MetricsProvider, name: string, side = ""): Tags | undefined {
  const matching = overrides.filter(
    ({ metric = name, reporter = side }) => metric === name && reporter === side,
  );
  if (matching.length === 0) return NO_TAGS;
  if (matching.findLast(({ isDisabled }) => isDisabled !== undefined)?.isDisabled) return undefined;
  const tags = [...new Map(matching.flatMap((one) => one.tags))];
  return new Map(
    tags.filter(([, value]) => typeof value === "string" || TAKES_EXPRESSIONS.has(name)),
  );
}

const expressionsIn = (tags: Tags = NO_TAGS): (readonly [name: string, expression: string])[] =>
  [...tags].flatMap(([name, value]) =>
    typeof value === "string" ? [] : [[name, value.expression]],
  );

/** The tags of a metric that a data thread must evaluate. */
export const expressionTagsOf = (provider: MetricsProvider, name: string, side: string) =>
  expressionsIn(tagsOf(provider, name, side));

/** A metric with expression tags is exported from its tagged series, and any other from its standard ones. */
function overridden(
  { name, labels }: SeriesAnnouncement,
  provider: MetricsProvider,
): SeriesLabels | undefined {
  const tags = tagsOf(provider, name, labels["reporter"]);
  if (tags === undefined) return undefined;
  const names = expressionsIn(tags).map(([tag]) => tag);
  const source = names.length === 0 ? undefined : (provider.export?.collector.name ?? "");
  if (labels[PROVIDER_LABEL] !== source) return undefined;
  if (tags.size === 0) return labels;
  const { [PROVIDER_LABEL]: _, [TAGS_LABEL]: json, ...standard } = labels;
  const values: [string, string][] = json
    ? JSON.parse(json)
    : names.map((tag) => [tag, "overflow"]);
  if (`${values.map(([tag]) => tag)}` !== `${names}`) return undefined; // from an earlier configuration
  const all = new Map([...Object.entries(standard), ...tags, ...values]);
  return Object.fromEntries([...all].filter(([, value]) => value !== "")) as SeriesLabels;
}
