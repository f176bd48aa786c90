// Marks the slow edges of a graph, and follows each to the deepest slow edge that it leads to. Pure.
// A slow dependency slows all of its clients, and only the deepest edge needs the operator's attention.
import type { EdgeView } from "#agent/api/session/edges.ts";

/** A deeper edge must account for this share of an edge's added latency. Buckets are coarse, so it is low. */
const EXPLAINED_SHARE = 0.2;
const DEPTH_MAX = 32;

export interface SlowEdge {
  readonly view: EdgeView;
  /** `SOURCE → DESTINATION`. */
  readonly title: string;
  readonly baselineP95Ms: number;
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

const addedMs = ({ view, baselineP95Ms }: SlowEdge): number =>
  (view.figures.p95Ms ?? 0) - baselineP95Ms;

function deepestFrom(first: SlowEdge, slowestFrom: ReadonlyMap<string, SlowEdge>): SlowEdge {
  const path = new Set<SlowEdge>();
  for (let edge = first; ; ) {
    path.add(edge);
    const next = slowestFrom.get(edge.view.destination);
    if (next === undefined || path.has(next) || path.size >= DEPTH_MAX) return edge;
    const fanOut = Math.max(1, next.view.figures.requests / edge.view.figures.requests);
    if (addedMs(next) * fanOut < EXPLAINED_SHARE * addedMs(edge)) return edge;
    edge = next;
  }
}

function viewOf(edge: SlowEdge, deepest: SlowEdge): EdgeView {
  const { view, baselineP95Ms } = edge;
  const latency = `p95 is ${Math.round(view.figures.p95Ms ?? 0)} ms, usually ${Math.round(baselineP95Ms) || "<1"} ms`;
  const cause =
    deepest === edge
      ? "this is the deepest slow edge"
      : `the deepest slow edge is ${deepest.title}`;
  return {
    ...view,
    health: view.health === "failing" ? "failing" : "degraded",
    problem: [view.problem, latency, cause].filter(Boolean).join("; "),
    slow: { baselineP95Ms, deepest: deepest.view.id },
  };
}
