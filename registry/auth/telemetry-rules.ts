// Finds Telemetry fields that affect other namespaces and so require an admin. All workloads of a
// host share one scrape, and one export per collector.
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
