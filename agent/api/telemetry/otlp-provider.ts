// Schema of `extensionProviders[].opentelemetry` in the MeshConfig: a collector that receives OTLP.
// https://istio.io/latest/docs/reference/config/istio.mesh.v1alpha1/#MeshConfig-ExtensionProvider-OpenTelemetryTracingProvider

import * as z from "zod";
import { requestPath } from "#agent/api/schema/http-fields.ts";
import { across, duration, fields, list, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { HIDDEN_REASON, HIDDEN_VALUE } from "./provider-headers.ts";
import { providerService } from "./provider-service.ts";

/** The exporter writes these itself. */
const RESERVED =
  /^(?:host|connection|te|trailer|upgrade|expect|traceparent|transfer-encoding|content-(?:length|type|encoding)|grpc-(?:timeout|encoding))$/i;

export const headerName = z
  .string()
  .regex(/^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,256}$/, { error: "must be the name of a header" });

export const exportHeaders = list(
  fields(
    {
      name: headerName
        .refine((name) => !RESERVED.test(name), { error: "is set by the agent: remove it" })
        .describe("Name of the header."),
      value: z
        .string()
        .regex(/^[\x20-\x7e]{0,2048}$/, {
          error: "must be at most 2048 printable ASCII characters",
        })
        .refine((value) => value !== HIDDEN_VALUE, { error: HIDDEN_REASON })
        .describe(
          "Value of the header. Admins, the agents that send it and writers of the collector's namespace can read it.",
        ),
    },
    { notYet: { envName: "write `value`, or let a collector of yours add the secret" } },
  ),
)
  .max(16)
  .optional()
  .describe("Headers of each export request.");

const timeout = duration.optional().describe("Time limit of one export request. Default 10s.");

/** Fields of every provider that exports by OTLP. */
export const otlpEndpoint = {
  ...providerService("collector"),
  grpc: fields({ timeout, initialMetadata: exportHeaders })
    .optional()
    .describe("Export by gRPC, the default. The port must be of protocol GRPC or HTTP2."),
  http: fields({
    path: requestPath
      .optional()
      .describe("Default: OTLP's path of the signal, such as `/v1/traces`."),
    timeout,
    headers: exportHeaders,
    encoding: z
      .enum(["PROTOBUF", "JSON"])
      .optional()
      .describe("Not in Istio. JSON costs several times the CPU. Default PROTOBUF."),
  })
    .optional()
    .describe("Export by HTTP. The port must be of protocol HTTP or HTTP2."),
};

export const openTelemetryProvider = fields(
  {
    ...otlpEndpoint,
    maxTagLength: z
      .int()
      .min(1)
      .max(4096)
      .optional()
      .describe("Maximum bytes of a path or header value in a span. Default 256."),
    propagation: nonEmptyList(z.enum(["W3C", "B3", "B3_SINGLE"]))
      .optional()
      .describe(
        "Not in Istio. Trace header formats that are always sent to the next hop. Agents read all three, and update those that a request already has. Default: W3C.",
      ),
    resourceDetectors: fields(
      {
        environment: fields({})
          .optional()
          .describe("Adds `OTEL_RESOURCE_ATTRIBUTES` of the agent's environment."),
      },
      { notYet: { dynatrace: "" } },
    )
      .optional()
      .describe("Adds resource attributes to spans."),
  },
  { notYet: { dynatraceSampler: "", serviceAttributeEnrichment: "" } },
).check(
  across(({ grpc, http }, report) => {
    if (grpc !== undefined && http !== undefined)
      report("must not be set together with `grpc`: remove one of them", "http");
  }),
);

export type OtlpEndpointSpec = z.infer<z.ZodObject<typeof otlpEndpoint>>;
