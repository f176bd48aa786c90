// Schema of an agent's traffic report. Every string, list and number is bounded, and unknown fields
// are rejected.
import * as z from "zod";
import {
  BREAKDOWN_NAME_CHARS_MAX,
  DIMENSIONS,
  EDGES_FORMAT,
  EDGES_PER_REPORT_MAX,
  FAILURES_PER_EDGE_MAX,
  HISTOGRAM_BOUNDS,
} from "#agent/api/session/edges.ts";

/**
 * The longest period that a report may cover. A longer one, from an agent that was paused, is
 * clamped.
 */
export const REPORT_OVER_MAX_MS = 60_000;
const COUNT_MAX = 1e12;
const BYTES_MAX = 1e15;

const count = z.number().min(0).max(COUNT_MAX);
const bytes = z.number().min(0).max(BYTES_MAX);
/** The length limit of a DNS name. SPIFFE allows an ID 2048 characters. */
const name = z.string().min(1).max(253);
const end = z.strictObject({
  workload: name,
  namespace: name,
  identity: z.string().min(1).max(1_024),
});

export const edgeSample = z.strictObject({
  reporter: z.enum(["source", "destination"]),
  source: end,
  destination: end,
  service: name,
  protocol: z.enum(["http", "tcp", "udp"]),
  security: z.enum(["mutual_tls", "none", "unknown"]),
  requests: count,
  failed: count,
  failedResponses: z
    .array(
      z.strictObject({
        status: z.int().min(0).max(999),
        // Flags appear in sentences for operators, so the pattern leaves no way to inject text.
        flags: z.string().regex(/^[A-Z,-]{0,32}$/),
        count,
      }),
    )
    .max(FAILURES_PER_EDGE_MAX),
  latencies: z
    .array(z.tuple([z.int().min(0).max(HISTOGRAM_BOUNDS.length), count]))
    .max(HISTOGRAM_BOUNDS.length + 1),
  opened: count,
  broken: count,
  sentBytes: bytes,
  receivedBytes: bytes,
});

export const breakdownKey = z.strictObject({
  service: name,
  by: z.enum(DIMENSIONS),
  name: z.string().min(1).max(BREAKDOWN_NAME_CHARS_MAX),
});
const breakdownSample = edgeSample
  .omit({ reporter: true, source: true, destination: true, protocol: true, security: true })
  .extend(breakdownKey.shape);

export const edgeReport = z.strictObject({
  type: z.literal("edges"),
  format: z.literal(EDGES_FORMAT),
  overMs: z
    .int()
    .min(1)
    .transform((ms) => Math.min(ms, REPORT_OVER_MAX_MS)),
  edges: z.array(edgeSample).max(EDGES_PER_REPORT_MAX),
  breakdown: z.array(breakdownSample).max(EDGES_PER_REPORT_MAX).optional(),
  omitted: count,
});
