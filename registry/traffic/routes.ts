// API route for the traffic graph: a time window of the edge history as nodes and edges.
import { type Context, Hono } from "hono";
import {
  EDGE_REPORT_INTERVAL_MS,
  type GraphView,
  WINDOW_SECONDS_DEFAULT,
  WINDOW_SECONDS_MAX,
  WINDOW_SECONDS_MIN,
} from "#agent/api/session/edges.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import type { Hub } from "#registry/push/hub.ts";
import { graphOf } from "./edge-graph.ts";
import type { EdgeHistory } from "./edge-history.ts";
import { windowBefore } from "./edge-record.ts";
import type { MeshTraffic } from "./mesh-traffic.ts";

export interface GraphDeps {
  readonly hub: Hub;
  readonly edges: EdgeHistory;
  readonly traffic: MeshTraffic;
  readonly clock: Clock;
}

/** The graph over all servers. `connected` counts the hosts with a session on any of them. */
export async function graphNow(
  { hub, traffic, clock }: Omit<GraphDeps, "edges">,
  windowSeconds: number,
  by: "service" | "workload",
): Promise<{ graph: GraphView; connected: number }> {
  const nowMs = clock.wallMs();
  const whole = await traffic.read(
    windowBefore(nowMs, windowSeconds * 1_000, EDGE_REPORT_INTERVAL_MS),
  );
  const graph = graphOf(whole, hub.latest?.facts ?? EMPTY_MESH_INDEX, { nowMs, windowSeconds, by });
  return { graph, connected: whole.connected.size };
}

export function parseWindow(text: string | undefined): Result<number, string> {
  const seconds = text === undefined ? WINDOW_SECONDS_DEFAULT : Number(text);
  return Number.isInteger(seconds) && seconds >= WINDOW_SECONDS_MIN && seconds <= WINDOW_SECONDS_MAX
    ? ok(seconds)
    : err(`window must be whole seconds from ${WINDOW_SECONDS_MIN} to ${WINDOW_SECONDS_MAX}`);
}

/** Responds with a BreakdownView. The caller has authenticated the operator. */
export async function serveBreakdown(
  c: Context,
  { hub, traffic, clock }: Omit<GraphDeps, "edges">,
): Promise<Response> {
  const seconds = parseWindow(c.req.query("window"));
  if (!seconds.ok) return refuse(c, 400, "invalid_window", seconds.error);
  const service = c.req.query("service") || undefined;
  if (service !== undefined && !hub.latest?.facts.services.has(service))
    return refuse(c, 404, "not_found", "there is no such service any more");
  const window = windowBefore(clock.wallMs(), seconds.value * 1_000, EDGE_REPORT_INTERVAL_MS);
  return c.json(await traffic.breakdown(window, service));
}

export function graphRoutes(deps: GraphDeps) {
  return new Hono<{ Bindings: Bindings }>()
    .get("/v1/breakdown", (c) => serveBreakdown(c, deps))
    .get("/v1/graph", async (c) => {
      const window = parseWindow(c.req.query("window"));
      if (!window.ok) return refuse(c, 400, "invalid_window", window.error);
      const by = c.req.query("by") ?? "service";
      if (by !== "service" && by !== "workload")
        return refuse(c, 400, "invalid_by", "by must be service or workload");
      return c.json((await graphNow(deps, window.value, by)).graph satisfies GraphView);
    });
}
