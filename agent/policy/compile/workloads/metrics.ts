// Compiles `metrics` of a workload's Telemetry resources. As in Istio, the last list of providers
// replaces the earlier ones. An entry without providers applies to those of the previous entry.
import { milliseconds } from "#agent/api/schema/duration.ts";
import { ISTIO_METRICS, literalOf } from "#agent/api/telemetry/metric-tags.ts";
import type { TelemetrySpec } from "#agent/api/telemetry/telemetry.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { MetricsOverride, MetricsProvider, Telemetry } from "#agent/policy/telemetry.ts";
import type { TelemetryProviders } from "./telemetry-providers.ts";

type Entry = NonNullable<TelemetrySpec["metrics"]>[number];

const BUILT_IN = "prometheus";
const INTERVAL_MS = 30_000;

const defaultsOf = ({ config }: TelemetryProviders) => config?.spec.defaultProviders?.metrics;

const isScraped = (name: string, providers: TelemetryProviders): boolean =>
  providers.named(name) === undefined
    ? name === BUILT_IN
    : providers.named(name)?.prometheus !== undefined;

/** Warns about each name that is not a metrics provider. */
export function checkMetrics(
  resources: readonly Rule<TelemetrySpec>[],
  providers: TelemetryProviders,
): void {
  const expect = (name: string, document: string, path: string): void => {
    if (!isScraped(name, providers))
      providers.expect(name, ["prometheus", "opentelemetry"], document, path);
  };
  defaultsOf(providers)?.forEach((name, i) => {
    expect(name, providers.config?.title ?? "", `spec.defaultProviders.metrics[${i}]`);
  });
  for (const { title, spec } of resources)
    spec.metrics?.forEach((entry, i) => {
      for (const [j, { name }] of entry.providers?.entries() ?? [])
        expect(name, title, `spec.metrics[${i}].providers[${j}].name`);
    });
}

/** `layers` are ordered from widest to narrowest. */
export function compileMetrics(
  layers: readonly TelemetrySpec[],
  providers: TelemetryProviders,
): Pick<Telemetry, "metrics"> {
  const entries = layers.flatMap(({ metrics = [] }) => metrics);
  if (entries.length === 0 && defaultsOf(providers) === undefined) return {};
  let names = defaultsOf(providers) ?? [BUILT_IN];
  const scoped = entries.map((entry) => {
    if (entry.providers?.length) names = entry.providers.map(({ name }) => name);
    return { entry, names };
  });
  const metrics = [...new Set(names)].flatMap((name): MetricsProvider[] => {
    const collector = providers.named(name)?.opentelemetry && providers.collector(name);
    if (collector === undefined && !isScraped(name, providers)) return [];
    const own = scoped.flatMap((one) => (one.names.includes(name) ? one.entry : []));
    const interval = own.findLast((one) => one.reportingInterval)?.reportingInterval;
    const overrides = own.flatMap((one) => one.overrides ?? []).map(overrideOf);
    const intervalMs = milliseconds(interval, INTERVAL_MS);
    return [{ overrides, ...(collector && { export: { collector, intervalMs } }) }];
  });
  return { metrics };
}

function overrideOf({
  match = {},
  disabled,
  tagOverrides = {},
}: NonNullable<Entry["overrides"]>[number]): MetricsOverride {
  const { metric = "ALL_METRICS", mode = "CLIENT_AND_SERVER" } = match;
  return {
    ...(metric === "ALL_METRICS" ? {} : { metric: ISTIO_METRICS[metric] }),
    ...(mode === "CLIENT_AND_SERVER"
      ? {}
      : { reporter: mode === "CLIENT" ? "source" : "destination" }),
    ...(disabled === undefined ? {} : { isDisabled: disabled }),
    tags: Object.entries(tagOverrides).map(([name, { value }]) => [
      name,
      value === undefined ? "" : (literalOf(value) ?? { expression: value }),
    ]),
  };
}
