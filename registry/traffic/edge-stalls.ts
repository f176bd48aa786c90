// Describes the stalls of an edge's server in a window of the graph. Pure.
//
// Clients that wait send no more requests, so a server that freezes has too few slow responses to
// move a quantile. Their waiting time shows it.
import type { EdgeView } from "#agent/api/session/edges.ts";

/** A server stalls if its clients waited this many seconds in all, and this share of the window. */
const STALLS_MIN = 2;
const STALLED_SHARE = 0.05;

/** Sets `slow`, `problem` and `health` if the server has stalled. */
export function withStalledServer(view: EdgeView, windowSeconds: number): EdgeView {
  const { requestsPerSecond, connections } = view.figures;
  const { stalls = 0, responsesPerSecond = 0 } = connections ?? {};
  if (stalls < Math.max(STALLS_MIN, STALLED_SHARE * windowSeconds)) return view;
  const isSilent = requestsPerSecond + responsesPerSecond === 0;
  const stall = `the server ${isSilent ? "does not respond" : "stopped responding at times"}: clients waited ${stalls} s in all`;
  return {
    ...view,
    health: view.health === "failing" || isSilent ? "failing" : "degraded",
    problem: [view.problem, stall].filter(Boolean).join("; "),
    slow: { isStalled: true },
  };
}
