// Runs a step under the visitor's load, and asserts that no request fails.
import { createInterface } from "node:readline";
import { startLoad } from "#cli/demo/lab/programs.ts";
import type { LoadCounts } from "#cli/demo/parts/load.ts";
import { until } from "#test/demo/until.ts";
import { assertThat, type CheckContext, formatOutcomes } from "./step.ts";

const RATE = 40;

/**
 * Runs `work` under load, and returns its measurements with the load's counts. Throws if any
 * request failed. Failures before `work` calls `excuseFailures` are reported but tolerated.
 */
export async function underLoad(
  { demo }: CheckContext,
  work: (excuseFailures: () => void) => Promise<string>,
): Promise<string> {
  const child = startLoad(demo.lab, RATE);
  if (child.stdout === null) throw new Error("the load has no output");
  let counts: LoadCounts | undefined;
  const lines = createInterface({ input: child.stdout });
  lines.on("line", (line) => {
    counts = JSON.parse(line) as LoadCounts;
  });
  const isGoing = (): boolean =>
    counts !== undefined && counts.fresh > 0 && counts.keptAlive > 0 && counts.echoed > 0;
  const ended = new Promise<void>((resolve) => lines.once("close", () => resolve()));
  let figures: string;
  let excused: { readonly [outcome: string]: number } = {};
  try {
    await until("the load", 5_000, () => Promise.resolve(isGoing()));
    figures = await work(() => {
      excused = { ...counts?.failures };
    });
  } finally {
    child.kill("SIGTERM");
    await ended;
  }
  const seen = counts;
  if (seen === undefined) throw new Error("the load generator reported nothing");
  const { failures, keptAlive, fresh, echoed } = seen;
  const left = Object.entries(failures)
    .map(([outcome, times]) => [outcome, times - (excused[outcome] ?? 0)] as const)
    .filter(([, times]) => times > 0);
  assertThat(
    left.length === 0,
    () => `the load meanwhile saw ${formatOutcomes(Object.fromEntries(left))}`,
  );
  const before = Object.keys(excused).length === 0 ? "" : ` (${formatOutcomes(excused)} before)`;
  return `${figures}; load meanwhile: ${keptAlive} pages on one connection, ${fresh} on fresh ones, ${echoed} echoes, 0 failures${before}`;
}
