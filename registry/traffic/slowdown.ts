// Finds an edge that has been slow since a change. Load also slows an edge, so other slow edges are
// no problems of the mesh, and appear only in the graph. Pure.

import type { Edge } from "./edge-graph.ts";
import { SLOT_MS } from "./edge-record.ts";
import type { LatencyBaselines } from "./latency-baselines.ts";

/** The sum covers about the last four slots. */
const DECAY = 0.75;
/** A change may briefly slow an edge whose clients reconnect. */
const SLOTS_MIN = 3;

export interface Slowdown {
  readonly change: string;
  readonly sum: Float64Array;
  readonly seconds: number;
  readonly slots: number;
  /** Set while the edge is slow. */
  readonly usualP95Ms: number | undefined;
}

/** Adds a slot with traffic. Undefined: there was no recent change, and the edge is not slow since one. */
export function followSlowdown(
  before: Slowdown | undefined,
  edge: Edge,
  recentChange: string | undefined,
  baselines: LatencyBaselines,
): Slowdown | undefined {
  const change = before?.usualP95Ms === undefined ? recentChange : before.change;
  if (change === undefined) return undefined;
  const sum = edge.sum.map((amount, field) => amount + DECAY * (before?.sum[field] ?? 0));
  const seconds = SLOT_MS / 1_000 + DECAY * (before?.seconds ?? 0);
  const slots = 1 + (before?.slots ?? 0);
  const usualP95Ms = slots < SLOTS_MIN ? undefined : baselines.exceededP95Ms(edge.id, sum, seconds);
  return { change, sum, seconds, slots, usualP95Ms };
}
