// The cases and figures of `npm run bench:control`.
import type { Row } from "#test/bench/table.ts";

export const CONTROL_CASES = ["change", "memory", "restart", "failover", "traffic", "commands"];

export interface Figure {
  readonly name: string;
  readonly measure: string;
  readonly now: number | undefined;
  /** The figure of the older executable. */
  readonly before?: number | undefined;
}

export const toRow = ({ name, measure, now = Number.NaN, before }: Figure): Row => ({
  name,
  measure,
  ours: now,
  ...(before !== undefined && {
    peer: { name: "old", value: before, ratios: [now === before ? 1 : now / before] },
  }),
});
