// Describes an edge whose figures are slow in a window of the graph. Pure. It names no cause:
// incidents.ts finds that.
import { latencyText } from "#agent/api/operator/latency-text.ts";
import type { EdgeView } from "#agent/api/session/edges.ts";

/** A server stalls if its clients waited this many seconds in all, and this share of the window. */
const STALLS_MIN = 2;
const STALLED_SHARE = 0.05;

/** Sets `slow`, `problem` and `health` if the edge is slow. `baselineP95Ms` is undefined if the p95 is as usual. */
export function withSlowness(
  view: EdgeView,
  baselineP95Ms: number | undefined,
  windowSeconds: number,
): EdgeView {
  const { p95Ms = 0, requestsPerSecond, connections } = view.figures;
  const { stalls = 0, responsesPerSecond = 0 } = connections ?? {};
  // Clients that wait send no more requests, so a server that freezes has too few slow responses to
  // move a quantile. Their waiting time needs no baseline.
  const isStalled = stalls >= Math.max(STALLS_MIN, STALLED_SHARE * windowSeconds);
  if (baselineP95Ms === undefined && !isStalled) return view;
  const isSilent = isStalled && requestsPerSecond + responsesPerSecond === 0;
  const stall =
    isStalled &&
    `the server ${isSilent ? "does not respond" : "stopped responding at times"}: clients waited ${stalls} s in all`;
  const latency =
    baselineP95Ms && `p95 is ${latencyText(p95Ms)}, usually ${latencyText(baselineP95Ms)}`;
  return {
    ...view,
    health: view.health === "failing" || isSilent ? "failing" : "degraded",
    problem: [view.problem, stall, latency].filter(Boolean).join("; "),
    slow: { baselineP95Ms, isStalled },
  };
}
