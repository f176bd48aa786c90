// Counts traffic under the metric tags whose values are expressions (docs/design/telemetry.md).
// These tagged series exist beside the standard ones, which the graph reads. An export shows one or
// the other (metric-rules.ts), and the table limits their number (series.ts).
import { HISTOGRAM_BOUNDS } from "#agent/api/session/edges.ts";
import { ISTIO_METRICS } from "#agent/api/telemetry/metric-tags.ts";
import { type LoggedCall, ownWorkloadOf, truncate } from "#agent/contracts/logs/logged-call.ts";
import { expressionTagsOf, MetricRules } from "#agent/observe/metrics/metric-rules.ts";
import {
  type CallTags,
  type ConnectionCounters,
  ConnectionFamily,
  type FamilyTable,
  RequestFamily,
  type Traffic,
} from "#agent/observe/metrics/request-metrics.ts";
import { PROVIDER_LABEL, type SeriesTable, TAGS_LABEL } from "#agent/observe/metrics/series.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { MetricsProvider } from "#agent/policy/telemetry.ts";
import type { Evaluate, Evaluator } from "./evaluator.ts";

const VALUE_CHARS_MAX = 128;
/** Cached families. At the limit, the cache starts again. */
const FAMILIES_MAX = 2_048;

/** The metrics that are counted at the same moment. */
const EVENTS = { request: /^RE/, message: /^GRPC_/, connection: /^TCP_/ };
type Event = keyof typeof EVENTS;

/** The metrics of one provider and event that have the same expression tags. */
interface Group {
  readonly provider: string;
  readonly metrics: Set<string>;
  readonly tags: readonly (readonly [name: string, evaluate: Evaluate])[];
  /** Keyed by the tags' values. */
  families: WeakMap<Traffic, Map<string, RequestFamily | ConnectionFamily>>;
}

type Groups = { readonly [event in Event]: readonly Group[] };

const UNCOUNTED = { add() {}, observe() {} };

export class ExpressionTags implements CallTags {
  readonly #table: SeriesTable;
  readonly #evaluator: Evaluator;
  readonly #rules = new MetricRules();
  /** Keyed by reporter, then by ownWorkloadOf(). */
  #groups = { source: new Map<string, Groups>(), destination: new Map<string, Groups>() };
  #appliedConfig = "";
  #familyCount = 0;

  constructor(table: SeriesTable, evaluator: Evaluator) {
    this.#table = table;
    this.#evaluator = evaluator;
  }

  update(snapshot: Pick<Snapshot, "host" | "workloads">): void {
    this.#rules.update(snapshot);
    const text = JSON.stringify([
      snapshot.host.telemetry?.metrics,
      snapshot.workloads.map((one) => [one.namespace, one.name, one.telemetry?.metrics]),
    ]);
    if (text === this.#appliedConfig) return;
    this.#appliedConfig = text;
    this.#groups = { source: new Map(), destination: new Map() };
  }

  request(traffic: Traffic, call: LoggedCall, requestBytes: number, responseBytes: number): void {
    const { status = 0, flags, durationMs, grpcStatus } = call;
    for (const group of this.#begin(traffic, "request")) {
      const family = this.#familyOf(group, traffic, call, RequestFamily);
      family.record(status, flags, durationMs, requestBytes, responseBytes, grpcStatus);
    }
  }

  messages(traffic: Traffic, call: LoggedCall, requests: number, responses: number): void {
    for (const group of this.#begin(traffic, "message"))
      this.#familyOf(group, traffic, call, RequestFamily).messages(requests, responses);
  }

  connection(standard: ConnectionFamily, describe: () => LoggedCall): ConnectionCounters {
    const { traffic } = standard;
    const groups = this.#begin(traffic, "connection");
    if (groups.length === 0) return standard;
    const call = describe();
    const all = [
      standard,
      ...groups.map((one) => this.#familyOf(one, traffic, call, ConnectionFamily)),
    ];
    return {
      traffic,
      responses: standard.responses,
      denied: (fault) => standard.denied(fault),
      failed: (fault) => standard.failed(fault),
      retried: () => standard.retried(),
      opened() {
        for (const family of all) family.opened();
      },
      addBytes(received, sent) {
        for (const family of all) family.addBytes(received, sent);
      },
      closed(flags) {
        for (const family of all) family.closed(flags);
      },
    };
  }

  #begin(traffic: Traffic, event: Event): readonly Group[] {
    this.#evaluator.beginCall();
    const { reporter } = traffic;
    const owner = ownWorkloadOf({ traffic });
    let groups = this.#groups[reporter].get(owner);
    if (groups === undefined) {
      const of = (one: Event) =>
        this.#rules.providersOf(owner).flatMap((provider) => this.#group(provider, reporter, one));
      groups = { request: of("request"), message: of("message"), connection: of("connection") };
      this.#groups[reporter].set(owner, groups);
    }
    return groups[event];
  }

  #group(provider: MetricsProvider, reporter: string, event: Event): Group[] {
    const groups = new Map<string, Group>();
    for (const [title, metric] of Object.entries(ISTIO_METRICS)) {
      const tags = EVENTS[event].test(title) ? expressionTagsOf(provider, metric, reporter) : [];
      if (tags.length === 0) continue;
      const group = groups.get(JSON.stringify(tags)) ?? {
        provider: provider.export?.collector.name ?? "",
        metrics: new Set(),
        tags: tags.map(([name, expression]) => [name, this.#compile(expression)]),
        families: new WeakMap(),
      };
      group.metrics.add(metric);
      groups.set(JSON.stringify(tags), group);
    }
    return [...groups.values()];
  }

  /** An expression that only a newer server accepts has no value. */
  #compile(expression: string): Evaluate {
    const compiled = this.#evaluator.compile(expression, "tag");
    return compiled.ok ? compiled.value : () => undefined;
  }

  #familyOf<F extends RequestFamily | ConnectionFamily>(
    group: Group,
    traffic: Traffic,
    call: LoggedCall,
    Family: new (table: FamilyTable, traffic: Traffic) => F,
  ): F {
    // A label's value has no control characters.
    let key = "";
    for (const [, evaluate] of group.tags) key += `${labelValueOf(evaluate(call))}\n`;
    const known = group.families.get(traffic)?.get(key);
    if (known !== undefined) return known as F;
    if (++this.#familyCount > FAMILIES_MAX) this.#forgetFamilies();
    const values = key.split("\n");
    const tags = JSON.stringify(group.tags.map(([name], i) => [name, values[i]]));
    const made = new Family(this.#tableOf(group, tags), traffic);
    group.families.set(traffic, (group.families.get(traffic) ?? new Map()).set(key, made));
    return made;
  }

  #forgetFamilies(): void {
    this.#familyCount = 0;
    for (const groups of [...this.#groups.source.values(), ...this.#groups.destination.values()])
      for (const group of Object.values(groups).flat()) group.families = new WeakMap();
  }

  #tableOf({ provider, metrics }: Group, tags: string): FamilyTable {
    const added = { [PROVIDER_LABEL]: provider, [TAGS_LABEL]: tags };
    return {
      counter: (name, labels) =>
        metrics.has(name) ? this.#table.counter(name, { ...labels, ...added }) : UNCOUNTED,
      // Only exports read these series, so they need no finer buckets.
      histogram: (name, labels) =>
        metrics.has(name)
          ? this.#table.histogram(name, { ...labels, ...added }, HISTOGRAM_BOUNDS)
          : UNCOUNTED,
    };
  }
}

/** As in Istio, an expression without a value gives `unknown`. */
const labelValueOf = (value: ReturnType<Evaluate>): string =>
  truncate(String(value ?? "unknown"), VALUE_CHARS_MAX)
    .toWellFormed()
    .replace(/\p{Cc}/gu, "\ufffd");
