// Keeps the measurements of a staged change for the agent's next process. A baseline cannot be
// measured again once hosts run the change. The file is in /run, so a reboot discards it.
import { readFileSync } from "node:fs";
import type { Stage } from "#agent/api/staging/staged-change.ts";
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

/** Undefined unless the file is readable, and is about this change. */
export function loadStage(id: string, { stageFile }: StepDeps): SavedStage | undefined {
  if (stageFile === undefined) return undefined;
  try {
    const saved: SavedStage & { format: number } = JSON.parse(readFileSync(stageFile, "utf8"));
    return saved.format === FORMAT && saved.id === id ? saved : undefined;
  } catch {
    return undefined;
  }
}

/** A failure matters only after a restart, and the servers then report the lost baseline. */
export function saveStage(saved: SavedStage, { stageFile, log }: StepDeps): void {
  if (stageFile === undefined) return;
  try {
    writeAtomicSync(stageFile, JSON.stringify({ format: FORMAT, ...saved }), { fsync: "nothing" });
  } catch (cause) {
    log.debug("cannot save the counts of a staged change", { reason: messageOf(cause) });
  }
}
