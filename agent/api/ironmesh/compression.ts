// Schema of ironmesh.dev/v1 Compression, which compresses the responses of a gateway or a workload.
// Istio has no such kind. Its users configure Envoy's compressor filter in an EnvoyFilter.

import * as z from "zod";
import {
  across,
  atLeast,
  fields,
  nonEmptyList,
  uniqueNames,
} from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { selector } from "#agent/api/security/security.ts";
import { requestSelection } from "./request-selection.ts";

/** Encoders run on the data threads. Higher levels can block one for tens of milliseconds. */
export const LEVEL_MAX = 6;
const NAME = "[a-z0-9][a-z0-9!#$&^_.+-]{0,126}"; // RFC 6838 4.2
const CONTENT_TYPE = new RegExp(`^(?:${NAME}/(?:${NAME}|\\*)|\\*\\+${NAME})$`);

const encoding = fields({
  name: z.enum(["zstd", "br", "gzip"]).describe("The content coding. `br` is Brotli."),
  level: atLeast(1)
    .max(LEVEL_MAX, {
      error: `must be at most ${LEVEL_MAX}: higher levels delay other requests, so compress such files in advance`,
    })
    .optional()
    .describe(
      "From 1 to 6. A higher level saves bytes and costs CPU. Default 3 for zstd, 4 for br and 6 for gzip.",
    ),
});

const contentType = z
  .string()
  .regex(CONTENT_TYPE, {
    error:
      "must be a media type in lower case without parameters, such as text/html, text/* or *+json",
  })
  .refine((type) => !/^application\/grpc(?:\+|$)/.test(type), {
    error: "cannot be compressed by a proxy: enable gRPC's message compression in the app",
  });

const compressionSpec = fields({
  selector,
  targetRefs,
  to: requestSelection
    .optional()
    .describe("Requests that this resource applies to. Any entry may match. Default: all."),
  encodings: nonEmptyList(encoding)
    .check(uniqueNames)
    .optional()
    .describe(
      "The offered encodings. The client's highest q-value wins, and this order breaks ties. Default: zstd, br, gzip.",
    ),
  contentTypes: nonEmptyList(contentType)
    .max(128)
    .optional()
    .describe(
      "Media types to compress: exact, as `text/*`, or as `*+json`. Only an exact entry matches `text/event-stream`, gRPC-Web and Connect streams. Default: text, JSON, XML, JavaScript, SVG, Wasm, icons and uncompressed fonts.",
    ),
  minBytes: atLeast(1)
    .optional()
    .describe("A body that is known to be shorter is sent uncompressed. Default 1024."),
  disabled: z
    .boolean()
    .optional()
    .describe("Exempts the requests from all other Compression resources. Default false."),
}).check(
  across((spec, report) => {
    checkSelectorOrTargets(spec, report);
    for (const field of ["encodings", "contentTypes", "minBytes"] as const)
      if (spec.disabled === true && spec[field] !== undefined)
        report("has no effect with `disabled: true`: remove one of them", field);
  }),
);
export type CompressionSpec = z.infer<typeof compressionSpec>;

export const compressionSchema = {
  spec: compressionSpec,
  description:
    "Compresses the HTTP responses of a gateway or a workload with zstd, Brotli or gzip, according to the request's `Accept-Encoding`. If several resources match a request, the most specific applies. Under CPU or memory pressure, responses are sent uncompressed. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "compression.yaml",
};
