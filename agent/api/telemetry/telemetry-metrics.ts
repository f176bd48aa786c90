// Schema of `metrics` in a Telemetry.
// https://istio.io/latest/docs/reference/config/telemetry/#Metrics
import * as z from "zod";
import { parseDuration } from "#agent/api/schema/duration.ts";
import { across, duration, fields, list, type Report } from "#agent/api/schema/schema-parts.ts";
import { parseExpression } from "./expression.ts";
import { ISTIO_METRICS, literalOf } from "./metric-tags.ts";

const TAGS_MAX = 32;
const VALUE_CHARS_MAX = 1_024;
/** Different expressions in one Telemetry, other than texts in quotes. */
const EXPRESSIONS_MAX = 32;
const EXPRESSION_CHARS_MAX = 8_192;
/** Prometheus or the agent sets these. */
const RESERVED = /^(?:__.*|le|quantile|job|instance|overflow)$/;
/**
 * These labels cannot be overridden, because a workload could then report traffic in the name of
 * another.
 */
const MEASURED =
  /^(?:reporter|response_(?:code|flags)|grpc_response_status|request_protocol|connection_security_policy|(?:source|destination)_(?:workload|principal|app|version|canonical|service).*)$/;

const tagOverride = fields({
  operation: z.enum(["UPSERT", "REMOVE"]).optional().describe("Default UPSERT."),
  value: z
    .string()
    .max(VALUE_CHARS_MAX)
    .optional()
    .describe(
      "For UPSERT: [a CEL expression](../tasks/metrics.md#tags-from-expressions) such as `request.host`, or a text in quotes such as `\"'prod'\"`.",
    ),
}).check(
  across(({ operation, value }, report) => {
    if (operation === "REMOVE" && value !== undefined)
      report("has no effect with REMOVE: remove it", "value");
    if (operation !== "REMOVE" && value === undefined)
      report("is missing: write an expression, or a text in quotes such as \"'prod'\"", "value");
  }),
);

const tagOverrides = z.record(z.string(), tagOverride).check(
  across((tags, report) => {
    if (Object.keys(tags).length > TAGS_MAX) report(`must hold at most ${TAGS_MAX} tags`);
    for (const [name, { operation }] of Object.entries(tags))
      if (!/^[a-zA-Z_]\w{0,63}$/.test(name))
        report("must be a label name of at most 64 letters, digits and _", name);
      else if (RESERVED.test(name)) report("is reserved: choose another name", name);
      else if (operation !== "REMOVE" && MEASURED.test(name))
        report("is measured by the agent: REMOVE it, or choose another name", name);
  }),
);

type Overrides = readonly { readonly tagOverrides?: z.infer<typeof tagOverrides> | undefined }[];

/** Checks all entries together, because their number bounds the cost of parsing. */
export function checkTagExpressions(
  entries: readonly { readonly overrides?: Overrides | undefined }[],
  report: Report,
): void {
  const parsed = new Map<string, ReturnType<typeof parseExpression>>();
  let chars = 0;
  const tags = entries.flatMap(({ overrides = [] }, i) =>
    overrides.flatMap(({ tagOverrides = {} }, j) =>
      Object.entries(tagOverrides).map(([name, { value }]) => ({
        value,
        path: [i, "overrides", j, "tagOverrides", name, "value"],
      })),
    ),
  );
  for (const { value, path } of tags) {
    if (value === undefined || value.length > VALUE_CHARS_MAX || literalOf(value)) continue;
    if (!parsed.has(value)) chars += value.length;
    if (chars > EXPRESSION_CHARS_MAX || (!parsed.has(value) && parsed.size === EXPRESSIONS_MAX)) {
      report(
        `must hold at most ${EXPRESSIONS_MAX} different expressions, with ${EXPRESSION_CHARS_MAX} characters in total: remove some tags`,
      );
      return;
    }
    const expression = parsed.getOrInsertComputed(value, () => parseExpression(value, "tag"));
    if (!expression.ok) report(expression.error, ...path);
  }
}

const isInterval = (text: string): boolean => {
  const ms = parseDuration(text);
  return !ms.ok || (ms.value >= 1_000 && ms.value <= 3_600_000);
};

/** `providers` and `mode` are the same for all signals. */
export const metricsEntry = <P extends z.ZodType, M extends z.ZodType>(providers: P, mode: M) =>
  fields({
    providers: providers
      .optional()
      .describe(
        "`prometheus` (built in) and `opentelemetry` providers. They replace the inherited ones. Default: inherited, ultimately from `defaultProviders.metrics`.",
      ),
    overrides: list(
      fields({
        match: fields(
          {
            metric: z
              .enum([
                "ALL_METRICS",
                ...(Object.keys(ISTIO_METRICS) as (keyof typeof ISTIO_METRICS)[]),
              ])
              .optional()
              .describe("Default ALL_METRICS, which includes UDP and denied connections."),
            mode,
          },
          { notYet: { customMetric: "write `metric`" } },
        )
          .optional()
          .describe("The series that it applies to. Default: all traffic series."),
        disabled: z
          .boolean()
          .optional()
          .describe("True stops exporting the series. False re-enables them."),
        tagOverrides: tagOverrides
          .optional()
          .describe("Labels to remove or add, by name. Series that become equal are added up."),
      }),
    )
      .max(32)
      .optional()
      .describe(
        "Applied in order, after the inherited ones. They change only the export: the graph and rollouts see all traffic.",
      ),
    reportingInterval: duration
      .refine(isInterval, { error: "must be from 1s to 1h" })
      .optional()
      .describe("Time between exports by OTLP. Default 30s. A scrape always reads current values."),
  });
