// API route for the traffic graph: a time window of the edge history as nodes and edges.

import { type Context, Hono } from "hono";
import * as z from "zod";
import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import {
  type AgentSharesView,
  EDGE_REPORT_INTERVAL_MS,
  type GraphView,
  WINDOW_SECONDS_DEFAULT,
  WINDOW_SECONDS_MAX,
  WINDOW_SECONDS_MIN,
} from "#agent/api/session/edges.ts";
import { runInSlices } from "#agent/io/slices.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { reply } from "#registry/http/reply.ts";
import { queryNumber, queryParams } from "#registry/http/validation.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import type { TrafficMonitor } from "#registry/traffic/outages/traffic-monitor.ts";
import { type AgentShares, agentSharesQuery } from "./agent-shares.ts";
import { graphOf } from "./edge-graph.ts";
import { coveredSeconds, windowBefore } from "./edge-record.ts";
import type { MeshTraffic } from "./mesh-traffic.ts";

export interface GraphDeps extends ServerCore {
  readonly traffic: MeshTraffic;
}
export type MonitoredGraphDeps = GraphDeps & { readonly monitor: TrafficMonitor };

/** The graph over all servers. `connected` counts the hosts with a session on any of them. */
export async function graphNow(
  { hub, traffic, monitor, clock, members }: MonitoredGraphDeps,
  windowSeconds: number,
  by: "service" | "workload",
): Promise<{ graph: GraphView; connected: number }> {
  const nowMs = clock.wallMs();
  const seconds = traffic.secondsToRead(windowSeconds);
  const window = windowBefore(nowMs, seconds * 1_000, EDGE_REPORT_INTERVAL_MS);
  const whole = await traffic.readForRates(window);
  const downHosts = monitor.downHosts(whole.connected, members());
  const graph = await runInSlices(
    graphOf(whole, hub.latest?.facts ?? EMPTY_MESH_INDEX, {
      nowMs,
      windowSeconds: seconds,
      by,
      downHosts,
    }),
  );
  const isShort = whole.sinceMs > nowMs - windowSeconds * 1_000;
  const historySeconds = Math.round(coveredSeconds(window, whole.sinceMs));
  const notes = { ...graph.notes, ...(isShort && { historySeconds }) };
  return {
    graph: monitor.outages.mark({ ...graph, windowSeconds, notes }),
    connected: whole.connected.size,
  };
}

const WINDOW_RANGE = `must be whole seconds from ${WINDOW_SECONDS_MIN} to ${WINDOW_SECONDS_MAX}`;
export const windowQuery = z.object({
  window: queryNumber
    .min(WINDOW_SECONDS_MIN, WINDOW_RANGE)
    .max(WINDOW_SECONDS_MAX, WINDOW_RANGE)
    .default(WINDOW_SECONDS_DEFAULT)
    .describe("In seconds."),
});
export const breakdownQuery = windowQuery.extend({ service: z.string().optional() });
const graphQuery = windowQuery.extend({ by: z.enum(["service", "workload"]).default("service") });

/** Responds with a BreakdownView. The caller has authenticated the operator. */
export async function serveBreakdown(
  c: Context,
  query: z.output<typeof breakdownQuery>,
  { hub, traffic, clock }: GraphDeps,
) {
  const service = query.service || undefined;
  if (service !== undefined && !hub.latest?.facts.services.has(service))
    return refuse(c, 404, "not_found", "there is no such service any more");
  const seconds = traffic.secondsToRead(query.window);
  const window = windowBefore(clock.wallMs(), seconds * 1_000, EDGE_REPORT_INTERVAL_MS);
  return reply<BreakdownView>(c, {
    ...(await traffic.breakdown(window, service)),
    windowSeconds: query.window,
  });
}

export function graphRoutes(deps: MonitoredGraphDeps, agentShares: AgentShares) {
  return new Hono<{ Bindings: Bindings }>()
    .get("/v1/agent-shares", queryParams(agentSharesQuery), async (c) =>
      reply<AgentSharesView>(c, await agentShares.read(c.req.valid("query"))),
    )
    .get("/v1/breakdown", queryParams(breakdownQuery), (c) =>
      serveBreakdown(c, c.req.valid("query"), deps),
    )
    .get("/v1/graph", queryParams(graphQuery), async (c) => {
      const { window, by } = c.req.valid("query");
      return reply<GraphView>(c, (await graphNow(deps, window, by)).graph);
    });
}
