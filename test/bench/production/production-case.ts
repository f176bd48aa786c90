// The case `production`: its scenarios, and the memory that the agents keep after all of them.
import type { Pace } from "#test/bench/cases/load-cases.ts";
import type { Lab } from "#test/bench/lab.ts";
import type { Row } from "#test/bench/table.ts";
import { PRODUCTION_SCENARIOS } from "./production.ts";
import { agentsOf, rssOf, runScenarios } from "./run.ts";

/** By then, an agent has released the memory of its start, and has mapped its working set again. */
const SETTLE_MS = 30_000;
const AFTER_LOAD_MS = 60_000;
/** Two agents of commit c32017d8 had this RSS at the start of these scenarios. */
const START_MB = 140;

export async function productionCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const run = () => runScenarios(lab, pace, PRODUCTION_SCENARIOS);
  if (pace.scenarios !== undefined) return run();
  const rssAfter = (ms: number) => Bun.sleep(ms).then(() => rssOf(agentsOf(lab.mesh)));
  const atStart = await rssAfter(SETTLE_MS);
  const rows = await run();
  const afterLoad = await rssAfter(AFTER_LOAD_MS);
  const row = { name: "A minute after the load", measure: "RSS MB", ours: afterLoad };
  return rows.concat(
    { ...row, must: 1.2 * START_MB },
    { ...row, peer: atStart, peerName: "idle", ratio: afterLoad / atStart, must: 1.2 },
  );
}
