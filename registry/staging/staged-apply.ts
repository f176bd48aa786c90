// The path of an operator's change of resources: predict it, then store it at once, stage it, or
// reject it (ADR 131). A staged change passes the same validation and role checks as any other, but
// its transaction stores a pending record instead of the resources.

import type { MeshConfigSpec } from "#agent/api/ironmesh/mesh-config.ts";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { type TrafficRisk, trafficRisks } from "#agent/api/operator/prediction.ts";
import { durationMs } from "#agent/api/schema/duration.ts";
import { STAGE_DEFAULT_MS } from "#agent/api/staging/staged-change.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import type { ApplyRequest, Refusal, Stage } from "#registry/changes/plan/change.ts";
import { documentsOf, ofKind } from "#registry/model/document-index.ts";
import { editsOf } from "#registry/model/edits.ts";
import type { PendingChanges } from "#registry/pending/pending-changes.ts";
import type { MeshState, StagedRecord, Store } from "#registry/store/store.ts";
import { MINUTE_MS, windowBefore } from "#registry/traffic/edge-record.ts";
import type { MeshTraffic } from "#registry/traffic/mesh-traffic.ts";
import { checksOf, planStages } from "./checks.ts";
import { blockingChange, type NewChange } from "./concurrency.ts";
import type { RecentTraffic } from "./recent-traffic.ts";
import type { StageController } from "./stage-controller.ts";
import { newestFirst, startStaged } from "./staged-changes.ts";

/** A pending change can delay others, so a writer's is short. */
const WRITER_STAGE_MAX_MS = 15_000;
/** A writer stages one change at a time, and then waits this long, so that waiting operators get their turn. */
const WRITER_PAUSE_MS = 3_000;
/** Each stage rewrites the record, and one config unit lists the hashes of all changed units. */
const CHARS_MAX = 2_000_000;
const UNITS_MAX = 5_000;

export interface Staging extends Pick<StagedRecord, "credential"> {
  /** The change is stored without stages or evidence, and waits for no other change. */
  readonly isUrgent: boolean;
  readonly stageMs?: number | undefined;
  readonly confirmed: readonly TrafficRisk[];
}

export interface StagedApplyDeps {
  readonly mesh: Mesh;
  readonly store: Pick<Store, "state">;
  readonly pending: PendingChanges;
  readonly stages: StageController;
  readonly traffic: Pick<MeshTraffic, "read">;
  readonly clock: Clock;
}

const refusal = (code: Refusal["code"], ...reasons: readonly string[]) =>
  err<Refusal>({
    code,
    problems: reasons.map((reason) => ({ path: "", reason, severity: "error" })),
  });

/** Resolves when the change is stored or its stages have started. */
export async function applyOrStage(
  given: ApplyRequest,
  staging: Staging,
  deps: StagedApplyDeps,
): Promise<Result<ApplyResponse, Refusal>> {
  const { mesh, store, stages, clock } = deps;
  if (staging.isUrgent) return mesh.apply(given);
  const request = { ...given, waitsForPending: true };
  const { user: by, isByWriter = false } = request;
  const stored = await store.state();
  const [config] = ofKind(documentsOf(stored.resources), "MeshConfig");
  const { stageDuration } = (config?.spec as MeshConfigSpec | undefined)?.staging ?? {};
  const usualMs = stageDuration === undefined ? STAGE_DEFAULT_MS : durationMs(stageDuration);
  const { stageMs = usualMs, confirmed, credential } = staging;
  const stageMaxMs = Math.max(usualMs, WRITER_STAGE_MAX_MS);
  if (isByWriter && stageMs > stageMaxMs)
    return refusal("forbidden", `a writer's stage may last up to ${stageMaxMs / 1_000} s`);

  const planned = await mesh.apply({ ...request, isDryRun: true, precedesCommit: !given.isDryRun });
  if (!planned.ok) return planned;
  const { prediction } = planned.value;
  const { changed = [], trustDomain } = prediction ?? {};
  const traffic = changed.length === 0 ? undefined : await lastHour(deps);
  const { isStaged, checked, unverifiable } = planStages(
    { changed, trustDomain },
    stageMs,
    traffic,
  );
  const plan = { ...planned.value, isStaged, unverifiable };
  if (request.isDryRun) return ok(plan);
  const whyWait = (change: NewChange, state: MeshState): string | undefined => {
    const blocking = blockingChange(change, state, mesh.settings.rootNamespace);
    if (blocking !== undefined) deps.pending.markAwaited();
    return blocking && deps.pending.busyMessage(blocking);
  };
  const busy = whyWait(plan, stored);
  if (busy !== undefined) return refusal("change_pending", busy);
  const unconfirmed = trafficRisks(plan).filter((risk) => !confirmed.includes(risk));
  if (unconfirmed.length > 0) {
    const reasons = [...(prediction?.hasFailed ? prediction.gaps : []), ...unverifiable];
    return refusal("unconfirmed", ...reasons, `add --confirm ${unconfirmed.join(",")}`);
  }
  if (!isStaged) return mesh.apply(request);

  const id = crypto.randomUUID().slice(0, 8);
  const stage: Stage = (state, { put, remove }, versions) => {
    const [before, after] = [versions.before.publication, versions.after.publication];
    if (JSON.stringify(put).length > CHARS_MAX || after.differenceTo(before).length > UNITS_MAX)
      return refusal("invalid_resource", TOO_LARGE);
    const checks = checksOf({
      edits: editsOf(state, put, remove),
      before,
      after,
      effects: prediction?.effects ?? [],
      checked,
      traffic: traffic ?? { records: [] },
      isConfirmed: confirmed.includes("broken-calls"),
      needsEvidence: !confirmed.includes("unverified"),
    });
    const reason =
      whyWait({ ...plan, scope: checks.scope }, state) ?? pauseOf(state, by, clock.wallMs());
    if (reason !== undefined) return refusal("change_pending", reason);
    const start = { id, by, isByWriter, put, remove, stageMs, checks, sinceMs: clock.wallMs() };
    return ok(startStaged(state, { ...start, credential }));
  };
  const applied = await mesh.apply({ ...request, stage });
  if (!applied.ok) return applied;
  return ok({ ...applied.value, staged: (await stages.views()).find((one) => one.id === id) });
}

/** Includes the current minute. */
async function lastHour({ traffic, clock }: StagedApplyDeps): Promise<RecentTraffic> {
  const window = windowBefore(clock.wallMs() + MINUTE_MS, 60 * MINUTE_MS, 0);
  return { records: (await traffic.read(window)).records, window };
}

const TOO_LARGE = "the change is too large to stage: split it, or use --now";

function pauseOf(state: MeshState, user: string, nowMs: number): string | undefined {
  const last = newestFirst(state).find(({ by }) => by === user);
  const isRecent = Math.abs(nowMs - (last?.endedAtMs ?? nowMs)) < WRITER_PAUSE_MS;
  return last?.isByWriter === true && isRecent
    ? "a writer's staged changes pause briefly for other operators: try again"
    : undefined;
}
