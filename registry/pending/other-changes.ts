// The rules for a change that arrives while others are pending. An urgent one never waits: it undoes
// a pending change if the two conflict. Each must stay valid whether the others are promoted or undone.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { type DeletionRequest, planDeletions } from "#registry/changes/review/deletions.ts";
import { type EditCheck, editsOf, refusedEdits } from "#registry/model/edits.ts";
import type { MeshState } from "#registry/store/store.ts";
import { pendingOf } from "./current.ts";
import {
  NO_CHANGE,
  type PendingChange,
  type PendingTransition,
  withOverlay,
} from "./pending-change.ts";

export interface OtherChange {
  readonly change: PendingTransition;
  readonly problems: readonly Problem[];
  /** All resources of an apply, including unchanged ones and those of deletedWithPending(). */
  readonly applied?: readonly ResourceDocument[];
  /** Absent: the author may change everything. */
  readonly check?: EditCheck | undefined;
  /** A conflict rejects this change with `change_pending`, and undoes nothing. */
  readonly waitsForPending?: boolean | undefined;
}

/** The pending changes whose records `change` does not write. */
export const pendingBeside = (state: MeshState, change: PendingTransition): PendingChange[] =>
  pendingOf(state).filter((pending) => recordIn(change, pending) === undefined);

/** The undos of pending changes that `change` contains, without the rest of it. */
export function undoIn(state: MeshState, change: PendingTransition): PendingTransition | undefined {
  const undos = pendingOf(state)
    .filter((pending) => recordIn(change, pending)?.phase === "rolled_back")
    .map((pending) => pending.end("rolled_back", [], 0));
  return undos.length === 0 ? undefined : undos.reduce(withRecords, NO_CHANGE);
}

const recordIn = ({ putStaged = [], putHosts }: PendingTransition, { record }: PendingChange) =>
  [...putStaged, ...putHosts.map(({ step }) => step)].find((one) => one?.id === record.id);

const withRecords = <T extends PendingTransition>(change: T, undo: PendingTransition): T => ({
  ...change,
  putStaged: [...(change.putStaged ?? []), ...(undo.putStaged ?? [])],
  putHosts: [...change.putHosts, ...undo.putHosts],
  actions: [...change.actions, ...undo.actions],
});

/** The resources that the request would delete after the commit of the pending changes. */
export function deletedWithPending(
  request: DeletionRequest,
  documents: readonly ResourceDocument[],
  state: MeshState,
): readonly ResourceDocument[] {
  const pending = pendingOf(state);
  if (pending.length === 0) return [];
  const planned = planDeletions(request, documents, withOverlay(state, pending));
  return planned.ok ? planned.value.deleted : [];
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
    change: withRecords(change, undo),
    problems: [...problems, { path: "", reason, severity: "warning" }],
  };
}

/** Two changes may each be within a role, and exceed it together. */
export function refusedWithPending(
  state: MeshState,
  { change, check }: OtherChange,
): readonly Problem[] {
  const pending = pendingBeside(state, change);
  if (check === undefined || pending.length === 0) return [];
  const overlaid = withOverlay(state, pending);
  return refusedEdits(check, editsOf(overlaid, change.put, change.remove), overlaid);
}

export const needsPending = ({ title }: PendingChange): Problem => ({
  path: "",
  reason: `this change is valid only with ${title}: repeat it after that one is promoted`,
  severity: "error",
});
