// Compiles `tracing` of a workload's Telemetry resources. A later entry overrides the fields that
// it sets, as in Istio.
import type { TelemetrySpec, TracingSpec } from "#agent/api/telemetry/telemetry.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { CustomTag, Side, Telemetry, Tracing } from "#agent/policy/telemetry.ts";
import { matchesSide, type TelemetryProviders } from "./telemetry-providers.ts";

const PERCENT = 1;
const TAG_BYTES_MAX = 256;

/** Warns about each name that is not a tracing provider. */
export function checkTracing(
  resources: readonly Rule<TelemetrySpec>[],
  providers: TelemetryProviders,
): void {
  const expect = (name: string | undefined, document: string, path: string): void => {
    if (name !== undefined) providers.expect(name, ["opentelemetry"], document, path);
  };
  expect(defaultOf(providers), providers.config?.title ?? "", "spec.defaultProviders.tracing[0]");
  for (const { title, spec } of resources)
    for (const [i, entry] of spec.tracing?.entries() ?? [])
      expect(entry.providers?.[0]?.name, title, `spec.tracing[${i}].providers[0].name`);
}

const defaultOf = ({ config }: TelemetryProviders): string | undefined =>
  config?.spec.defaultProviders?.tracing?.[0];

/** `layers` are ordered from widest to narrowest. */
export function compileTracing(
  layers: readonly TelemetrySpec[],
  providers: TelemetryProviders,
): Pick<Telemetry, "tracing"> {
  const entries = layers.flatMap(({ tracing = [] }) => tracing);
  const client = compileSide(entries, "client", providers);
  const server = compileSide(entries, "server", providers);
  if (client === undefined && server === undefined) return {};
  return { tracing: { ...(client && { client }), ...(server && { server }) } };
}

function compileSide(
  all: readonly TracingSpec[],
  side: Side,
  providers: TelemetryProviders,
): Tracing | undefined {
  const entries = all.filter(({ match }) => matchesSide(match?.mode, side));
  const last = <K extends keyof TracingSpec>(field: K): TracingSpec[K] | undefined =>
    entries.findLast((one) => one[field] !== undefined)?.[field];
  const named = entries.flatMap((one) => one.providers ?? []).at(-1);
  const name = named?.name ?? defaultOf(providers);
  const provider = providers.named(name)?.opentelemetry;
  const collector = providers.collector(name);
  if (provider === undefined || collector === undefined || last("disableSpanReporting") === true)
    return undefined;
  const externalPerSecond = last("externalTracesPerSecond");
  return {
    side,
    collector,
    percent: last("randomSamplingPercentage") ?? PERCENT,
    ...(externalPerSecond === undefined ? {} : { externalPerSecond }),
    formats: provider.propagation ?? ["W3C"],
    tags: tagsOf(last("customTags")),
    tagBytesMax: provider.maxTagLength ?? TAG_BYTES_MAX,
    hasIstioTags: last("enableIstioTags") ?? true,
    readsEnvironment: provider.resourceDetectors?.environment !== undefined,
  };
}

const tagsOf = (tags: TracingSpec["customTags"] = {}): CustomTag[] =>
  Object.entries(tags).map(([name, { literal, header, environment }]) => {
    const value = literal?.value ?? (header ?? environment)?.defaultValue;
    return {
      name,
      ...(header && { header: header.name.toLowerCase() }),
      ...(environment && { variable: environment.name }),
      ...(value === undefined ? {} : { value }),
    };
  });
