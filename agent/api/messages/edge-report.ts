// Schema of an agent's traffic report. Every string, list and number is bounded, and unknown fields
// are dropped.

import * as z from "zod";
import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import {
  BREAKDOWN_NAME_CHARS_MAX,
  DIMENSIONS,
  EDGES_FORMAT,
  EDGES_PER_REPORT_MAX,
  FAILURES_PER_EDGE_MAX,
  LATENCY_BOUNDS,
} from "#agent/api/session/edges.ts";
import {
  FAULT_SUBJECT,
  FAULT_WORD,
  FAULTS_PER_EDGE_MAX,
} from "#agent/contracts/health/call-fault.ts";
import { COUNTED_OUTCOMES, type CountedOutcome } from "#agent/contracts/health/call-outcome.ts";
import type { Parsed } from "./parsed.ts";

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
const end = z.object({
  workload: name,
  namespace: name,
  /** SPIFFE ID. */
  identity: z.string().min(1).max(1_024),
});
/** One end of an edge. Any field may be UNKNOWN. */
export type EdgeEnd = Parsed<typeof end>;

export const countedFault = z.object({
  outcome: z.enum(COUNTED_OUTCOMES),
  reason: z.string().regex(FAULT_WORD),
  subject: z.string().regex(FAULT_SUBJECT).optional(),
  error: z.string().regex(FAULT_WORD).optional(),
  count,
});
/** The calls with one outcome and one CallFault. */
export type CountedFault = Parsed<typeof countedFault>;

const trafficCounts = z.object({
  requests: count,
  /** The requests by outcome (call-outcome.ts). `denied` also counts connections. Absent: none. */
  ...(Object.fromEntries(COUNTED_OUTCOMES.map((outcome) => [outcome, count.optional()])) as Record<
    CountedOutcome,
    z.ZodOptional<typeof count>
  >),
  /** For messages only: the most frequent statuses that are no success, with Envoy's response flags. */
  failedResponses: z
    .array(
      z.object({
        status: z.int().min(0).max(999),
        // Flags appear in sentences for operators, so the pattern leaves no way to inject text.
        flags: z.string().regex(/^[A-Z,-]{0,32}$/),
        count,
      }),
    )
    .max(FAILURES_PER_EDGE_MAX),
  /** Why this agent has failed or refused calls, the most frequent first. Absent: it has not. */
  faults: z.array(countedFault).max(FAULTS_PER_EDGE_MAX).optional(),
  /** The part of `failed` on paths that always fail while others succeed. Absent: none. */
  pathFailures: count.optional(),
  /** Seconds that clients waited for responses that took over 1 s, counted while they wait. Absent: none. */
  waitSeconds: count.optional(),
  /** [index into LATENCY_BOUNDS, count]; the index after the last bound is +Inf. */
  latencies: z
    .array(z.tuple([z.int().min(0).max(LATENCY_BOUNDS.length), count]))
    .max(LATENCY_BOUNDS.length + 1),
  /** Opaque connections opened. */
  opened: count,
  /** Connections that ended without either side closing them. */
  broken: count,
  // The following counts are absent if they are 0, as on every HTTP edge.
  /** The part of `broken` that did not reach the endpoint. */
  failedDials: count.optional(),
  /** The part of `failedDials` after which the client's connection failed over. */
  retriedDials: count.optional(),
  /** Open connections that the server or the network reset. Some apps end so, so they are not `broken`. */
  resets: count.optional(),
  /** Responses on TCP connections. `latencies` has their times. */
  responses: count.optional(),
  /** The part of `responses` that were among the first INITIAL_RESPONSES_MAX of their connection. */
  initialResponses: count.optional(),
  /** The slow `responses` that ended a blocking read, or belong to a stream. */
  blockingReads: count.optional(),
  /** Seconds that TCP clients waited for a server that had stopped. */
  stalls: count.optional(),
  /** At a gateway. Those that it caused also count as `failed` or `failedDials`. */
  failedHandshakes: count.optional(),
  /** As Istio counts: `received` from downstream, `sent` to it. */
  sentBytes: bytes,
  receivedBytes: bytes,
});
export type TrafficCounts = Parsed<typeof trafficCounts>;

export type FailedResponse = TrafficCounts["failedResponses"][number];

export const edgeSample = trafficCounts.extend({
  /** The end of the edge that this agent is on. */
  reporter: z.enum(["source", "destination"]),
  source: end,
  destination: end,
  /** Canonical host of the target service. */
  service: name,
  protocol: z.enum(["http", "tcp", "udp"]),
  /** `unknown`: no endpoint was reached. */
  security: z.enum(["mutual_tls", "none", "unknown"]),
});
export type EdgeSample = Parsed<typeof edgeSample>;

export const breakdownKey = z.object({
  service: name,
  by: z.enum(DIMENSIONS),
  name: z.string().min(1).max(BREAKDOWN_NAME_CHARS_MAX),
});
const breakdownSample = trafficCounts.extend(breakdownKey.shape);
/** The part of a service's traffic that went to one version or endpoint, or through one route. */
export type BreakdownSample = Parsed<typeof breakdownSample>;

const busyTime = z.object({
  ms: count,
  workloads: z
    .array(z.object({ namespace: name, workload: name, ms: count }))
    .max(WORKLOADS_PER_HOST_MAX),
});
/** The sum of the data threads' busy time, and the parts that workloads caused. */
export type BusyTime = Parsed<typeof busyTime>;

export const edgeReport = z.object({
  type: z.literal("edges"),
  format: z.literal(EDGES_FORMAT),
  overMs: z
    .int()
    .min(1)
    .transform((ms) => Math.min(ms, REPORT_OVER_MAX_MS)),
  edges: z.array(edgeSample).max(EDGES_PER_REPORT_MAX),
  /** Busiest first, and at most EDGES_PER_REPORT_MAX. */
  breakdown: z.array(breakdownSample).max(EDGES_PER_REPORT_MAX).optional(),
  /**
   * Requests and connections that no listed edge covers: those of edges over the limit, and the
   * overflow series.
   */
  omitted: count,
  busy: busyTime.optional(),
});
/** One agent's traffic during the last `overMs`. Counts are deltas, never totals. */
export type EdgeReport = Parsed<typeof edgeReport>;
