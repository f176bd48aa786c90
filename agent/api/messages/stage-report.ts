// Schema of an agent's report about a staged change. Every string, list and number is bounded. Names
// appear in sentences for operators, so they contain no spaces or control characters.

import * as z from "zod";
import {
  OUTAGES_MAX,
  OUTCOMES_MAX,
  PROBES_MAX,
  STAGE_EDGES_MAX,
  STAGES,
} from "#agent/api/staging/staged-change.ts";
import type { Parsed } from "./parsed.ts";

const count = z.number().min(0).max(1e12);
const name = z.string().regex(/^[!-~]{0,512}$/);
const outcome = z.string().regex(/^(?:\d{3}|reset|failed|slow)$/);
const counts = z.object({
  /** In the edge's unit. */
  calls: count,
  /** The stage's sample intervals, those with a success, and the number of the last of those, from 1. */
  intervals: count,
  active: count,
  lastActive: count,
  /** The intervals since then in which a client sent datagrams. */
  unanswered: count.optional(),
  /** `samples` is the number of sample intervals in which the outcome occurred. */
  outcomes: z
    .record(outcome, z.tuple([count, count]))
    .refine((all) => Object.keys(all).length <= OUTCOMES_MAX),
});
export type StageCounts = Parsed<typeof counts>;

const edge = z.object({
  reporter: z.enum(["source", "destination"]),
  /** The workload at the reporter's end. */
  workload: name,
  /** SPIFFE ID, or UNKNOWN. */
  caller: name,
  service: name,
  /**
   * `calls`: requests, new connections and new UDP flows. `replies`: the traffic inside connections
   * and flows. `handshakes`: those of a gateway's clients.
   */
  unit: z.enum(["calls", "replies", "handshakes"]),
  counts: z.partialRecord(z.enum(STAGES), counts),
});
export type StageEdge = Parsed<typeof edge>;

export type EdgeName = Omit<StageEdge, "counts">;

const sentence = z.string().regex(/^[ -~]{0,300}$/);
const outage = z.object({
  /** `unconfigured`: a gateway has lost its last route or listener. */
  cause: z.enum(["port", "identity", "warning", "unconfigured"]),
  /** A service's host, a client's SPIFFE ID, or an AgentWarning's `unavailable`. */
  subject: sentence,
  text: sentence,
  /** False: it may end when all hosts have the change. */
  isPersistent: z.boolean(),
});
export type StageOutage = Parsed<typeof outage>;

const probeResult = z.object({
  name,
  /** Absent: it passed. */
  failure: sentence.optional(),
});
export type ProbeResult = Parsed<typeof probeResult>;

/** A successful test connection to one port. See PortProbe. */
const poolTest = z.object({ service: name, tookMs: count, connections: count });
export type PoolTest = Parsed<typeof poolTest>;

export const stageReport = z.object({
  type: z.literal("stage"),
  id: z.string().max(64),
  /** How long the host has counted in each stage. */
  overMs: z.partialRecord(z.enum(STAGES), count),
  edges: z.array(edge).max(STAGE_EDGES_MAX),
  outages: z.array(outage).max(OUTAGES_MAX).optional(),
  /** The results of PendingStage.probes. It omits a failure if the app was not ready anyway. */
  probes: z.array(probeResult).max(PROBES_MAX).optional(),
  /** The results of PendingStage.pools. */
  pools: z.array(poolTest).max(PROBES_MAX).optional(),
});
/** Counts are totals for each stage, so one report is enough for a server that has just started. */
export type StageReport = Parsed<typeof stageReport>;
