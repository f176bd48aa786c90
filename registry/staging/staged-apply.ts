// Starts a staged change. It passes the same validation and role checks as any apply, but its
// transaction stores a pending record instead of the resources.
import type { MeshConfigSpec } from "#agent/api/ironmesh/mesh-config.ts";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { breaksLiveCalls } from "#agent/api/operator/prediction.ts";
import { durationMs } from "#agent/api/schema/duration.ts";
import { STAGE_DEFAULT_MS } from "#agent/api/staging/staged-change.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import type { ApplyRequest, Refusal } from "#registry/changes/plan/change.ts";
import { editsOf } from "#registry/model/edits.ts";
import type { PendingChanges } from "#registry/pending/pending-changes.ts";
import type { MeshState, StagedRecord, Store } from "#registry/store/store.ts";
import { checksOf } from "./checks.ts";
import type { StageController } from "./stage-controller.ts";
import { newestFirst, startStaged } from "./staged-changes.ts";

/** A pending change delays all other staged ones, so a writer's is short. */
const WRITER_STAGE_MAX_MS = 15_000;
/** A writer's next change waits this long, so that waiting operators get their turn. */
const WRITER_PAUSE_MS = 3_000;
/** Each stage rewrites the record, and one config unit lists the hashes of all changed units. */
const CHARS_MAX = 2_000_000;
const UNITS_MAX = 5_000;

export interface Staging extends Pick<StagedRecord, "credential"> {
  /** Absent: the MeshConfig decides. */
  readonly isStaged?: boolean | undefined;
  readonly stageMs?: number | undefined;
  /** The operator accepts the predicted effects. */
  readonly isConfirmed: boolean;
}

export interface StagedApplyDeps {
  readonly mesh: Mesh;
  readonly store: Pick<Store, "state">;
  readonly pending: PendingChanges;
  readonly stages: StageController;
  readonly clock: Clock;
}

const refusal = (code: Refusal["code"], reason: string) =>
  err<Refusal>({ code, problems: [{ path: "", reason, severity: "error" }] });

/** Applies the request at once, or in stages. Resolves when the change is stored or has started. */
export async function applyOrStage(
  request: ApplyRequest,
  staging: Staging,
  deps: StagedApplyDeps,
): Promise<Result<ApplyResponse, Refusal>> {
  const { mesh, store, stages, clock } = deps;
  const { user: by, isByWriter = false } = request;
  const stored = await store.state();
  const config = stored.resources.find(({ document }) => document.kind === "MeshConfig");
  const { byDefault, stageDuration } =
    (config?.document.spec as MeshConfigSpec | undefined)?.staging ?? {};
  // An undo is a repair, so the default does not delay it.
  const isStaged = staging.isStaged ?? (byDefault === true && request.undoes === undefined);
  if (!isStaged || request.isDryRun) return mesh.apply({ ...request, waitsForPending: isStaged });
  const usualMs = stageDuration === undefined ? STAGE_DEFAULT_MS : durationMs(stageDuration);
  const { stageMs = usualMs, isConfirmed, credential } = staging;
  const stageMaxMs = Math.max(usualMs, WRITER_STAGE_MAX_MS);
  if (isByWriter && stageMs > stageMaxMs)
    return refusal("forbidden", `a writer's stage may last up to ${stageMaxMs / 1_000} s`);
  const refuseStart = (state: MeshState) => {
    const reason = deps.pending.refuseStart(state) ?? pauseOf(state, by, clock.wallMs());
    return reason === undefined ? undefined : refusal("change_pending", reason);
  };
  const plan = refuseStart(stored) ?? (await mesh.apply({ ...request, isDryRun: true }));
  if (!plan.ok) return plan;
  const { prediction } = plan.value;
  const id = crypto.randomUUID().slice(0, 8);
  const applied = await mesh.apply({
    ...request,
    stage: (state, { put, remove }, versions) => {
      const [before, after] = [versions.before.publication, versions.after.publication];
      if (breaksLiveCalls(prediction) && !isConfirmed)
        return err({ code: "unconfirmed", problems: [] });
      if (JSON.stringify(put).length > CHARS_MAX || after.differenceTo(before).length > UNITS_MAX)
        return refusal(
          "invalid_resource",
          "the change is too large to stage: split it, or use --now",
        );
      const checks = checksOf({
        edits: editsOf(state, put, remove),
        before,
        after,
        prediction,
        isConfirmed,
      });
      const start = { id, by, isByWriter, put, remove, stageMs, checks, sinceMs: clock.wallMs() };
      return refuseStart(state) ?? ok(startStaged(state, { ...start, credential }));
    },
  });
  if (!applied.ok) return applied;
  return ok({ ...applied.value, staged: (await stages.views()).find((one) => one.id === id) });
}

function pauseOf(state: MeshState, user: string, nowMs: number): string | undefined {
  const [last] = newestFirst(state);
  const isRecent = Math.abs(nowMs - (last?.endedAtMs ?? 0)) < WRITER_PAUSE_MS;
  return last?.isByWriter === true && last.by === user && isRecent
    ? "a writer's staged changes pause briefly for other operators: try again"
    : undefined;
}
