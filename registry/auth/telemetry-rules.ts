// Finds Telemetry fields that affect other namespaces and so require an admin. All workloads of a
// host share one scrape, and one export per collector.
import { literalOf } from "#agent/api/telemetry/metric-tags.ts";
import type { TelemetrySpec } from "#agent/api/telemetry/telemetry.ts";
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

/** The cost of compiling a document's expressions, in characters. It need not be valid. */
export function expressionSizeOf(document: unknown): number {
  if (fieldOf(document, "kind") !== "Telemetry") return 0;
  const spec = fieldOf(document, "spec");
  const tags = membersOf(spec, "metrics")
    .flatMap((entry) => membersOf(entry, "overrides"))
    .flatMap((override) => membersOf(override, "tagOverrides"))
    .map((tag) => fieldOf(tag, "value"));
  const filters = membersOf(spec, "accessLogging").map((entry) =>
    fieldOf(fieldOf(entry, "filter"), "expression"),
  );
  // The schema parses equal tags once, but each filter.
  return [
    ...[...new Set(tags)].filter(isText).filter((one) => !literalOf(one)),
    ...filters.filter(isText),
  ].reduce((sum, text) => sum + text.length + REGEX_CHARS * (text.split("matches").length - 1), 0);
}

const isText = (value: unknown): value is string => typeof value === "string";

const fieldOf = (value: unknown, name: string): unknown =>
  (value as Readonly<Record<string, unknown>> | null | undefined)?.[name];

/** The items of a field that is a list, or the values of one that is a mapping. */
function membersOf(value: unknown, name: string): unknown[] {
  const field = fieldOf(value, name);
  return typeof field === "object" && field !== null ? Object.values(field) : [];
}
