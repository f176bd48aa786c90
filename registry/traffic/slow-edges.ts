// Marks the slow edges of a graph, and follows each to the deepest slow edge that it leads to. Pure.
// A slow dependency slows all of its clients, and only the deepest edge needs the operator's attention.
import { latencyText } from "#agent/api/operator/latency-text.ts";
import type { EdgeView, Figures } from "#agent/api/session/edges.ts";

/** A deeper edge must account for this share of an edge's added latency. Quantiles do not add up, so it is low. */
export const EXPLAINED_SHARE = 0.2;
const DEPTH_MAX = 32;
/** A server stalls if its clients waited this many seconds in all, and this share of the window. */
const STALLS_MIN = 2;
const STALLED_SHARE = 0.05;

/**
 * Clients that wait send no more requests, so a server that freezes has too few slow responses to move
 * a quantile. This rule counts their waiting time, and needs no baseline.
 */
export const hasStalled = ({ connections }: Figures, windowSeconds: number): boolean =>
  (connections?.stalls ?? 0) >= Math.max(STALLS_MIN, STALLED_SHARE * windowSeconds);

export interface SlowEdge {
  readonly view: EdgeView;
  /** `SOURCE → DESTINATION`. */
  readonly title: string;
  readonly baselineP95Ms: number | undefined;
  readonly isStalled: boolean;
}

/** Returns the edges' views with `slow`, `problem` and `health` set. */
export function slowViews(edges: readonly SlowEdge[]): EdgeView[] {
  const slowestFrom = new Map(
    edges
      .filter(({ view }) => view.source !== view.destination)
      .sort((a, b) => addedMs(a) - addedMs(b))
      .map((edge) => [edge.view.source, edge]),
  );
  const ends = new Map(edges.map((edge) => [edge, deepestFrom(edge, slowestFrom)]));
  const deepest = new Set(ends.values()); // in a cycle, each edge ends another one's path
  return [...ends].map(([edge, end]) => viewOf(edge, deepest.has(edge) ? edge : end));
}

/** A stall explains any latency of its clients. */
const addedMs = ({ view, baselineP95Ms = 0, isStalled }: SlowEdge): number =>
  isStalled ? Number.MAX_SAFE_INTEGER : (view.figures.p95Ms ?? 0) - baselineP95Ms;

const responseRate = ({ view: { figures } }: SlowEdge): number =>
  figures.requestsPerSecond + (figures.connections?.responsesPerSecond ?? 0);

function deepestFrom(first: SlowEdge, slowestFrom: ReadonlyMap<string, SlowEdge>): SlowEdge {
  const path = new Set<SlowEdge>();
  for (let edge = first; ; ) {
    path.add(edge);
    const next = slowestFrom.get(edge.view.destination);
    if (next === undefined || path.has(next) || path.size >= DEPTH_MAX) return edge;
    const fanOut = Math.max(1, responseRate(next) / (responseRate(edge) || 1));
    if (addedMs(next) * fanOut < EXPLAINED_SHARE * addedMs(edge)) return edge;
    edge = next;
  }
}

function viewOf(edge: SlowEdge, deepest: SlowEdge): EdgeView {
  const { view, baselineP95Ms, isStalled } = edge;
  const { p95Ms = 0, connections } = view.figures;
  const isSilent = isStalled && responseRate(edge) === 0;
  const stall =
    isStalled &&
    `the server ${isSilent ? "does not respond" : "stopped responding at times"}: clients waited ${connections?.stalls} s in all`;
  const latency =
    baselineP95Ms && `p95 is ${latencyText(p95Ms)}, usually ${latencyText(baselineP95Ms)}`;
  const cause =
    deepest === edge
      ? "this is the deepest slow edge"
      : `the deepest slow edge is ${deepest.title}`;
  return {
    ...view,
    health: view.health === "failing" || isSilent ? "failing" : "degraded",
    problem: [view.problem, stall, latency, cause].filter(Boolean).join("; "),
    slow: { baselineP95Ms, isStalled, deepest: deepest.view.id },
  };
}
