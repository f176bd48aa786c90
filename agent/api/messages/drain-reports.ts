// Schemas of an agent's replies for `meshctl host drain` and `undrain`.

import * as z from "zod";
import { SERVICE_PROBES_MAX, WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import { EDGES_PER_REPORT_MAX } from "#agent/api/session/edges.ts";
import { REPORT_TEXT_CHARS_MAX } from "#agent/api/session/host-report.ts";
import type { Parsed } from "./parsed.ts";

const count = z.int().nonnegative();
/** `NAMESPACE/NAME` */
const workload = z.string().max(320);

const remainingTraffic = z.object({
  workload,
  /** HTTP and gRPC requests in flight. */
  requests: count,
  /** Opaque TCP connections and WebSockets. */
  connections: count,
  /** A request or connection arrived in the last 2 s. */
  hasNewTraffic: z.boolean(),
});
export type RemainingTraffic = Parsed<typeof remainingTraffic>;

export const drainReport = z.object({
  /** The drained workloads. */
  workloads: z.array(remainingTraffic).max(WORKLOADS_PER_HOST_MAX),
  /** Connections of old agent processes, whose workloads are unknown. */
  oldConnections: count,
});
export type DrainReport = Parsed<typeof drainReport>;

/** The calls that an app has served for one service in the last 5 to 10 s. */
const recentCalls = z.object({
  service: z.string().max(253),
  /** Responses to requests, and on TCP connections. */
  succeeded: count,
  /** As in TrafficRow. */
  faults: count,
  /** Responses with a 4xx status or that their client has cancelled, and denied connections. */
  rejected: count,
  /** The time that calls have waited for responses beyond their first second. */
  waitSeconds: count.optional(),
  /** To TCP and UDP clients. */
  sentBytes: count,
});
export type RecentCalls = Parsed<typeof recentCalls>;

const appHealth = z.object({
  workload,
  /** Its platform decides when a task is ready. */
  isTask: z.boolean(),
  /** Why the workload can serve no port. */
  problem: z.string().max(REPORT_TEXT_CHARS_MAX).optional(),
  /** The declared ports on which no app listens. */
  closedPorts: z.array(z.object({ port: count, isUdp: z.boolean() })).max(65_536),
  /** The services whose own probe does not pass. Absent: none. */
  unreadyServices: z.array(z.string().max(63)).max(SERVICE_PROBES_MAX).optional(),
  /** By TCP port, the unread bytes plus the unaccepted connections. Absent: none. */
  unread: z
    .array(z.object({ port: count, count }))
    .max(65_536)
    .optional(),
  /** Absent: none. */
  recentCalls: z
    .array(recentCalls)
    .max(2 * EDGES_PER_REPORT_MAX)
    .optional(),
});
export type AppHealth = Parsed<typeof appHealth>;

export const appsReport = z.array(appHealth).max(WORKLOADS_PER_HOST_MAX);
