// Keeps the measurements of staged changes for the agent's next process. A baseline cannot be
// measured again once hosts run the change. The file is in /run, so a reboot discards it.
import { readFileSync } from "node:fs";
import { PENDING_MAX, type Stage } from "#agent/api/staging/staged-change.ts";
import { messageOf } from "#agent/base/errors.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import type { OutageBaseline } from "./stage-outages.ts";
import type { TrafficTotals } from "./stage-traffic.ts";
import type { StepDeps } from "./step-run.ts";

/** Increase it with each change of SavedStage or LATENCY_BOUNDS, because another build reads the file. */
const FORMAT = 1;

interface SavedStage {
  readonly id: string;
  readonly overMs: Partial<Record<Stage, number>>;
  readonly traffic: TrafficTotals;
  readonly outages: OutageBaseline | undefined;
}

type SavedStagesDeps = Pick<StepDeps, "stageFile" | "log">;

export class SavedStages {
  readonly #deps: SavedStagesDeps;
  /** The most recently saved one is last. */
  #stages: readonly SavedStage[];

  constructor(deps: SavedStagesDeps) {
    this.#deps = deps;
    this.#stages = deps.stageFile === undefined ? [] : readStages(deps.stageFile);
  }

  get(id: string): SavedStage | undefined {
    return this.#stages.find((stage) => stage.id === id);
  }

  /** A failure matters only after a restart, and the servers then report the lost baseline. */
  save(saved: SavedStage): void {
    const { stageFile, log } = this.#deps;
    const stages = [...this.#stages.filter(({ id }) => id !== saved.id), saved].slice(-PENDING_MAX);
    this.#stages = stages;
    if (stageFile === undefined) return;
    try {
      writeAtomicSync(stageFile, JSON.stringify({ format: FORMAT, stages }), { fsync: "nothing" });
    } catch (cause) {
      log.debug("cannot save the counts of a staged change", { reason: messageOf(cause) });
    }
  }
}

function readStages(file: string): readonly SavedStage[] {
  try {
    const { format, stages = [] } = JSON.parse(readFileSync(file, "utf8"));
    return format === FORMAT ? stages : [];
  } catch {
    return [];
  }
}
