// This agent's checks of a staged change: it samples its traffic, and reports the totals.
import { type PendingStage, SAMPLE_INTERVAL_MS } from "#agent/api/staging/stage-report.ts";
import type { Stage } from "#agent/api/staging/staged-change.ts";
import { SeriesGrowth } from "#agent/observe/metrics/series-growth.ts";
import { StageOutages } from "./stage-outages.ts";
import { StageTraffic } from "./stage-traffic.ts";
import type { StepDeps, StepRun } from "./step-run.ts";

/** Every host of the mesh reports its baseline, so it does that only at its end, and repeats it rarely. */
const BASELINE_REPEAT_MS = 2_000;

/** Resolves when the servers need no more reports. Rejects with StepOver when the change ends. */
export async function reportStages(run: StepRun<PendingStage>, deps: StepDeps): Promise<void> {
  const { id, scope, stageMs } = run.step;
  if (scope === undefined) return;
  const [growth, traffic] = [new SeriesGrowth(), new StageTraffic(scope)];
  const watcher = deps.hostChecks && new StageOutages(deps.hostChecks);
  const overMs: Partial<Record<Stage, number>> = {};
  let baselineDueMs = stageMs;
  growth.take(deps.series());
  while (run.step.scope !== undefined) {
    const startMs = deps.clock.nowMs();
    await run.pause(SAMPLE_INTERVAL_MS);
    // A sample that spans two stages counts for the later one, so that no harm enters the baseline.
    const { stage } = run.step;
    const tookMs = Math.round(deps.clock.nowMs() - startMs);
    traffic.add(stage, growth.take(deps.series()), tookMs - SAMPLE_INTERVAL_MS);
    const totalMs = (overMs[stage] ?? 0) + Math.max(tookMs, SAMPLE_INTERVAL_MS);
    overMs[stage] = totalMs;
    const [{ edges }, snapshot] = [traffic, deps.snapshot()];
    const outages = snapshot && watcher?.sample(run.step, snapshot, edges);
    if (stage === "baseline" && totalMs < baselineDueMs) continue;
    baselineDueMs = totalMs + BASELINE_REPEAT_MS;
    deps.reportStage({ type: "stage", id, overMs, edges, outages });
  }
}
