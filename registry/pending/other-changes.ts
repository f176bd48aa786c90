// The rules for a change that arrives while another one is pending. An urgent one never waits: it
// undoes the pending change if the two conflict. Each must stay valid whether that one is promoted or undone.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { type DeletionRequest, planDeletions } from "#registry/changes/review/deletions.ts";
import { type EditCheck, editsOf, refusedEdits } from "#registry/model/edits.ts";
import type { MeshState } from "#registry/store/store.ts";
import { pendingOf } from "./current.ts";
import { type PendingChange, type StepChange, withOverlay } from "./pending-change.ts";

export interface OtherChange {
  readonly change: StepChange;
  readonly problems: readonly Problem[];
  /** All resources of an apply, including unchanged ones and those of deletedWithPending(). */
  readonly applied?: readonly ResourceDocument[];
  /** Absent: the author may change everything. */
  readonly check?: EditCheck | undefined;
  /** A conflict rejects this change with `change_pending`, and undoes nothing. */
  readonly waitsForPending?: boolean | undefined;
}

/** The pending change, unless `change` writes its record. */
export function pendingBeside(state: MeshState, change: StepChange): PendingChange | undefined {
  const pending = pendingOf(state);
  return recordIn(change, pending) ? undefined : pending;
}

/** The undo of the pending change alone, if `change` contains it. */
export function undoIn(state: MeshState, change: StepChange): StepChange | undefined {
  const pending = pendingOf(state);
  return recordIn(change, pending)?.phase === "rolled_back"
    ? pending?.end("rolled_back", [], 0)
    : undefined;
}

const recordIn = ({ putStaged = [], putHosts }: StepChange, pending: PendingChange | undefined) =>
  [...putStaged, ...putHosts.map(({ step }) => step)].find((one) => one?.id === pending?.record.id);

/** The resources that the request would delete after the pending change's commit. */
export function deletedWithPending(
  request: DeletionRequest,
  documents: readonly ResourceDocument[],
  state: MeshState,
): readonly ResourceDocument[] {
  const pending = pendingOf(state);
  const planned = pending && planDeletions(request, documents, withOverlay(state, pending));
  return planned?.ok ? planned.value.deleted : [];
}

/** Adds the undo of the pending change to the same transaction. */
export function withUndo<T extends OtherChange>(
  other: T,
  pending: PendingChange,
  note: string,
  nowMs: number,
): T {
  const { change, problems } = other;
  const undo = pending.end("rolled_back", [note], nowMs);
  const reason = `this change ${other.waitsForPending ? "waits for" : "undoes"} ${pending.title}`;
  return {
    ...other,
    change: {
      ...undo,
      ...change,
      putHosts: [...change.putHosts, ...undo.putHosts],
      actions: [...change.actions, ...undo.actions],
    },
    problems: [...problems, { path: "", reason, severity: "warning" }],
  };
}

/** Two changes may each be within a role, and exceed it together. */
export function refusedWithPending(
  state: MeshState,
  pending: PendingChange,
  { change, check }: OtherChange,
): readonly Problem[] {
  if (check === undefined) return [];
  const overlaid = withOverlay(state, pending);
  return refusedEdits(check, editsOf(overlaid, change.put, change.remove), overlaid);
}

export const needsPending = ({ title }: PendingChange): Problem => ({
  path: "",
  reason: `this change is valid only with ${title}: repeat it after that one is promoted`,
  severity: "error",
});
