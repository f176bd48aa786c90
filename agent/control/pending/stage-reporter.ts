// This agent's checks of a staged change: it samples its traffic, and reports the totals.
import type { PoolTest, ProbeResult } from "#agent/api/messages/stage-report.ts";
import {
  type NewProbe,
  type PendingStage,
  SAMPLE_INTERVAL_MS,
} from "#agent/api/staging/stage-report.ts";
import { SeriesGrowth } from "#agent/observe/metrics/series-growth.ts";
import type { SavedStages } from "./saved-stage.ts";
import { type HostChecks, printable, StageOutages } from "./stage-outages.ts";
import { StageTraffic } from "./stage-traffic.ts";
import type { StepDeps, StepRun } from "./step-run.ts";

/** Every host of the mesh reports its baseline, so it does that only at its end, and repeats it rarely. */
const BASELINE_REPEAT_MS = 2_000;
/** A new process first runs without the change, and old processes report those calls a second later. */
const RESUME_DELAY_MS = 1_500;
/** The fastest try counts, because a busy host delays single ones. */
const POOL_TRIES = 3;

/** Resolves when the servers need no more reports. Rejects with StepOver when the change ends. */
export async function reportStages(
  run: StepRun<PendingStage>,
  stages: SavedStages,
  deps: StepDeps,
): Promise<void> {
  const { id, scope, stageMs } = run.step;
  if (scope === undefined) return;
  const saved = stages.get(id);
  const [growth, traffic] = [new SeriesGrowth(), new StageTraffic(scope, saved?.traffic)];
  const watcher = deps.hostChecks && new StageOutages(deps.hostChecks, saved?.outages);
  const overMs = saved?.overMs ?? {};
  let baselineDueMs = stageMs;
  let probes: readonly ProbeResult[] | undefined;
  void runProbes(run.step.probes ?? [], deps.hostChecks).then((results) => {
    probes = results;
  });
  const pools = poolTester(deps.hostChecks);
  if (saved !== undefined && run.step.phase !== "preparing") await run.pause(RESUME_DELAY_MS);
  growth.take(deps.series());
  while (run.step.scope !== undefined) {
    const startMs = deps.clock.nowMs();
    await run.pause(SAMPLE_INTERVAL_MS);
    // A sample that spans two stages counts for the later one, so that no harm enters the baseline.
    const { stage } = run.step;
    void pools.test(run.step);
    const tookMs = Math.round(deps.clock.nowMs() - startMs);
    traffic.add(stage, growth.take(deps.series()), tookMs - SAMPLE_INTERVAL_MS);
    const totalMs = (overMs[stage] ?? 0) + Math.max(tookMs, SAMPLE_INTERVAL_MS);
    overMs[stage] = totalMs;
    const [{ edges }, snapshot] = [traffic, deps.snapshot()];
    const outages = snapshot && watcher?.sample(run.step, snapshot, edges);
    stages.save({ id, overMs, traffic: traffic.totals, outages: watcher?.baseline });
    if (stage === "baseline" && (totalMs < baselineDueMs || probes === undefined)) continue;
    baselineDueMs = totalMs + BASELINE_REPEAT_MS;
    deps.reportStage({
      type: "stage",
      id,
      overMs,
      edges,
      outages,
      probes,
      pools: pools.resultsFor(run.step),
    });
  }
}

/** The app notices no test connection, so none counts against a limit such as `max_connect_errors`. */
function poolTester(host: HostChecks | undefined) {
  const results = new Map<string, PoolTest>();
  let tries = 0;
  return {
    /** Undefined unless the server asks for them, because one of 0.1.0 rejects the field. */
    resultsFor: ({ pools }: PendingStage) => pools && [...results.values()],
    async test({ pools }: PendingStage): Promise<void> {
      if (host === undefined || pools === undefined || tries++ >= POOL_TRIES) return;
      for (const { service, port, result, tookMs, connections = 0 } of await host.probe(pools)) {
        if (result !== "up" || tookMs === undefined) continue;
        const key = `${service}:${port}`;
        const fastestMs = Math.min(Math.ceil(tookMs), results.get(key)?.tookMs ?? Infinity);
        results.set(key, { service, tookMs: fastestMs, connections });
      }
    },
  };
}

/** A probe gets a second try, because one failure makes no app unready either. */
async function runProbes(
  probes: readonly NewProbe[],
  host: HostChecks | undefined,
): Promise<ProbeResult[]> {
  if (host === undefined) return [];
  const results = probes.map(async ({ name, spec }): Promise<ProbeResult | []> => {
    const run = () => host.runProbe(spec, (spec.timeoutSeconds || 1) * 1_000).catch(String);
    const failure = (await run()) && (await run());
    if (failure === undefined) return { name };
    return host.isUnready(name) ? [] : { name, failure: printable(failure) };
  });
  return (await Promise.all(results)).flat();
}
