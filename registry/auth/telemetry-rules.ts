// Finds Telemetry fields that affect other namespaces and so require an admin. All workloads of a
// host share one scrape, and one export per collector.
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import { literalOf } from "../../agent/api/telemetry/metric-tags.ts";
import type { TelemetrySpec } from "../../agent/api/telemetry/telemetry.ts";
import type { Violation } from "./route-rules.ts";

/** The main thread applies each override to each series at each export. */
const TAG_OVERRIDES_MAX = 64;
/** Each added label lengthens every line of the workload in its host's scrape. */
const ADDED_LABELS_MAX = 8;

export function* telemetryViolations({
  tracing = [],
  metrics = [],
}: TelemetrySpec): Iterable<Violation> {
  for (const [i, { customTags = {} }] of tracing.entries())
    if (Object.values(customTags).some(({ environment }) => environment !== undefined))
      yield [`spec.tracing[${i}].customTags`, "read the environment of agents: write `literal`"];
  for (const [i, { reportingInterval }] of metrics.entries())
    if (reportingInterval !== undefined)
      yield [
        `spec.metrics[${i}].reportingInterval`,
        "sets the interval for entire hosts: remove it",
      ];
  const tags = metrics
    .flatMap(({ overrides = [] }) => overrides)
    .flatMap(({ tagOverrides = {} }) => Object.entries(tagOverrides));
  const added = tags.flatMap(([name, { operation }]) => (operation === "REMOVE" ? [] : name));
  if (tags.length > TAG_OVERRIDES_MAX)
    yield ["spec.metrics", `override more than ${TAG_OVERRIDES_MAX} tags, which slows whole hosts`];
  else if (new Set(added).size > ADDED_LABELS_MAX)
    yield ["spec.metrics", `add more than ${ADDED_LABELS_MAX} labels to the scrapes of hosts`];
}

/** Compiling the largest regex takes about as long as parsing this many characters. */
const REGEX_CHARS = 256;

/** The cost of compiling a resource's expressions, in characters. */
export function expressionSizeOf({ kind, spec }: ResourceDocument): number {
  if (kind !== "Telemetry") return 0;
  const { accessLogging = [], metrics = [] } = spec as TelemetrySpec;
  const tags = metrics
    .flatMap(({ overrides = [] }) => overrides)
    .flatMap(({ tagOverrides = {} }) => Object.values(tagOverrides))
    .flatMap(({ value }) => (value === undefined || literalOf(value) ? [] : value));
  const filters = accessLogging.flatMap(({ filter }) => filter?.expression ?? []);
  return [...new Set([...tags, ...filters])].reduce(
    (sum, text) => sum + text.length + REGEX_CHARS * (text.split("matches").length - 1),
    0,
  );
}
