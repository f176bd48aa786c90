// Schema of telemetry.istio.io Telemetry, which configures metrics, tracing and access logs for
// workloads.
// https://istio.io/latest/docs/reference/config/telemetry/

import * as z from "zod";
import {
  across,
  fields,
  labels,
  list,
  nonEmpty,
  percentValue,
} from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { parseExpression } from "./expression.ts";
import { headerName } from "./otlp-provider.ts";
import { checkTagExpressions, metricsEntry } from "./telemetry-metrics.ts";

const TAGS_MAX = 32;
const FILTER_CHARS_MAX = 1_024;
const CREDENTIALS = ["authorization", "proxy-authorization", "cookie"];

const providerRefs = list(
  fields({ name: nonEmpty.describe("Name of an entry in the MeshConfig's `extensionProviders`.") }),
);

const workloadMode = z
  .enum(["CLIENT_AND_SERVER", "CLIENT", "SERVER"])
  .optional()
  .describe(
    "CLIENT: calls that the workload makes, and all requests of a gateway. SERVER: calls that it receives. Default: both.",
  );

const tagValue = z.string().max(1024);
const defaultValue = tagValue
  .optional()
  .describe("Used if the source has no value. Default: no tag.");

const customTag = fields(
  {
    literal: fields({ value: tagValue.min(1, "must not be empty").describe("The tag's value.") })
      .optional()
      .describe("A fixed text."),
    header: fields({
      name: headerName
        .refine((name) => !CREDENTIALS.includes(name.toLowerCase()), {
          error: "holds credentials, which must not reach a span: name another header",
        })
        .describe("Name of the header."),
      defaultValue,
    })
      .optional()
      .describe("The first value of a request header."),
    environment: fields({ name: nonEmpty.describe("Name of the variable."), defaultValue })
      .optional()
      .describe("A variable of the agent's environment, not of the app's. Needs the role `admin`."),
  },
  { notYet: { formatter: "write `header` or `literal`" } },
).check(
  across((tag, report) => {
    if (Object.keys(tag).length !== 1)
      report("must have exactly one of literal, header and environment");
  }),
);

const customTags = z.record(z.string(), customTag).check(
  across((tags, report) => {
    const names = Object.keys(tags);
    if (names.length > TAGS_MAX) report(`must hold at most ${TAGS_MAX} tags`);
    for (const name of names)
      if (!/^[\x21-\x7e]{1,128}$/.test(name))
        report("must be a name of at most 128 printable ASCII characters", name);
      else if (name.startsWith("ironmesh."))
        report("begins with `ironmesh.`, which is reserved: choose another name", name);
  }),
);

const tracing = fields(
  {
    match: fields({ mode: workloadMode }).optional().describe("The requests that it applies to."),
    providers: providerRefs
      .max(1, { error: "must name one provider: let its collector forward to the others" })
      .optional()
      .describe(
        "An `opentelemetry` provider. Default: inherited, ultimately from `defaultProviders.tracing`. Without a provider nothing is traced.",
      ),
    randomSamplingPercentage: percentValue
      .optional()
      .describe(
        "Percentage of requests that start a trace, among those without an earlier sampling decision. With 0, the agent only continues traces. Default 1.",
      ),
    externalTracesPerSecond: z
      .int()
      .min(0)
      .max(1_000_000)
      .optional()
      .describe(
        "Not in Istio. Maximum sampled traces per second that each data thread continues for clients without a mesh identity. Further requests lose their trace headers and are sampled by the percentage. Default: 100 for each workload and gateway.",
      ),
    disableSpanReporting: z
      .boolean()
      .optional()
      .describe("True: no spans, and trace headers pass unchanged."),
    customTags: customTags
      .optional()
      .describe("Further attributes of each span, by name. They replace all inherited ones."),
    enableIstioTags: z
      .boolean()
      .optional()
      .describe("Adds `istio.canonical_service` and the like to each span. Default true."),
  },
  {
    notYet: {
      useRequestIdForTraceSampling: "remove it; sampling never depends on x-request-id",
      disableContextPropagation: "remove the trace headers by `headers` of a VirtualService",
    },
  },
);

const accessLogging = fields({
  match: fields({ mode: workloadMode }).optional().describe("The calls that it applies to."),
  providers: providerRefs
    .max(8)
    .optional()
    .describe(
      "Access log providers, or `envoy` for standard output. They replace all inherited ones. Default: inherited, ultimately from the MeshConfig.",
    ),
  disabled: z.boolean().optional().describe("True: these providers log nothing."),
  filter: fields({
    expression: z
      .string()
      .max(FILTER_CHARS_MAX)
      .check(
        across((expression, report) => {
          if (expression.length > FILTER_CHARS_MAX) return;
          const filter = parseExpression(expression, "filter");
          if (!filter.ok) report(filter.error);
        }),
      )
      .describe("In [CEL](../tasks/logs.md#filters), such as `response.code >= 500`."),
  })
    .optional()
    .describe("Logs only the calls that match. Default: all."),
});

export const telemetrySpec = fields({
  selector: fields({
    matchLabels: labels.optional().describe("The workload must have all of these labels."),
  })
    .optional()
    .describe("Workloads of this namespace that it applies to. Default: all."),
  targetRefs: targetRefs.describe(
    "Alternative to a selector: the workloads of this namespace that serve these Gateways or back these Services. It applies to all of their traffic. `targetRef` stands for a list of one.",
  ),
  metrics: list(metricsEntry(providerRefs.max(4), workloadMode))
    .max(16)
    .check(across(checkTagExpressions))
    .optional()
    .describe("Selects traffic metrics and their providers. See docs/tasks/metrics.md."),
  tracing: list(tracing)
    .max(16)
    .optional()
    .describe("Spans of HTTP and gRPC requests. A later entry overrides the fields that it sets."),
  accessLogging: list(accessLogging)
    .max(8)
    .optional()
    .describe("Access logs. If several entries name one provider, the last one applies."),
}).check(
  across((spec, report) => {
    checkSelectorOrTargets(spec, report);
    for (const [i, { kind }] of spec.targetRefs?.entries() ?? [])
      if (kind === "GatewayClass")
        report(
          "must not be GatewayClass in a Telemetry: name each Gateway",
          "targetRefs",
          i,
          "kind",
        );
  }),
);
export type TelemetrySpec = z.infer<typeof telemetrySpec>;
export type TracingSpec = z.infer<typeof tracing>;
export type WorkloadMode = z.infer<typeof workloadMode>;

export const telemetrySchema = {
  spec: telemetrySpec,
  description:
    "Configures the metrics, traces and access logs of workloads. Up to three apply, and each overrides the previous one: that of the root namespace `istio-system`, that of the workload's namespace, and the one that selects the workload. If one level has several, the oldest applies. See docs/tasks/tracing.md.",
  example: "tracing.yaml",
};
