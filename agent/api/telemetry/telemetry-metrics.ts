// Schema of `metrics` in a Telemetry.
// https://istio.io/latest/docs/reference/config/telemetry/#Metrics
import * as z from "zod";
import { parseDuration } from "../schema/duration.ts";
import { across, duration, fields, list } from "../schema/schema-parts.ts";

/** Istio's standard metrics, keyed by their names in `match.metric`. */
export const ISTIO_METRICS = {
  REQUEST_COUNT: "istio_requests_total",
  REQUEST_DURATION: "istio_request_duration_milliseconds",
  REQUEST_SIZE: "istio_request_bytes",
  RESPONSE_SIZE: "istio_response_bytes",
  TCP_OPENED_CONNECTIONS: "istio_tcp_connections_opened_total",
  TCP_CLOSED_CONNECTIONS: "istio_tcp_connections_closed_total",
  TCP_SENT_BYTES: "istio_tcp_sent_bytes_total",
  TCP_RECEIVED_BYTES: "istio_tcp_received_bytes_total",
  GRPC_REQUEST_MESSAGES: "istio_request_messages_total",
  GRPC_RESPONSE_MESSAGES: "istio_response_messages_total",
} as const;

const TAGS_MAX = 32;
/** Prometheus or the agent sets these. */
const RESERVED = /^(?:__.*|le|quantile|job|instance|overflow)$/;
/**
 * These labels cannot be overridden, because a workload could then report traffic in the name of
 * another.
 */
const MEASURED =
  /^(?:reporter|response_(?:code|flags)|grpc_response_status|request_protocol|connection_security_policy|(?:source|destination)_(?:workload|principal|app|version|canonical|service).*)$/;

/**
 * Returns the text of a CEL string literal without escapes, or undefined for any other expression.
 */
export const literalOf = (expression: string): string | undefined =>
  /^(['"])((?:(?!\1)[ -[\]-~]){1,128})\1$/.exec(expression.trim())?.[2];

const tagOverride = fields({
  operation: z.enum(["UPSERT", "REMOVE"]).optional().describe("Default UPSERT."),
  value: z
    .string()
    .max(256)
    .optional()
    .describe("For UPSERT: a text in quotes, such as `\"'prod'\"`."),
}).check(
  across(({ operation, value }, report) => {
    if (operation === "REMOVE" && value !== undefined)
      report("has no effect with REMOVE: remove it", "value");
    if (operation !== "REMOVE" && literalOf(value ?? "") === undefined)
      report(
        "must be a text in quotes, such as \"'prod'\": other expressions are not supported yet",
        "value",
      );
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
