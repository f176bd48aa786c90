// A pending change: a wave of `meshctl adopt --apply`, or a staged change of resources. Its
// resources are stored outside the configuration and overlay it. They enter the configuration only
// at the commit, so an undo deletes no resource and overwrites no operator's edit. Pure: Mesh
// computes each change inside its transaction.

import type { FinalPhase } from "#agent/api/operator/change-phases.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { PendingUnit } from "#agent/api/staging/stage-report.ts";
import { editLines } from "#registry/model/edit-lines.ts";
import { editsOf } from "#registry/model/edits.ts";
import { withRows } from "#registry/store/sorted-rows.ts";
import {
  type HostRecord,
  keyOf,
  keyText,
  type MeshState,
  type PendingRecord,
  type ResourceKey,
  type StoredResource,
  type TableChanges,
} from "#registry/store/store.ts";

export interface PendingTransition extends TableChanges<"staged"> {
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  readonly putHosts: readonly HostRecord[];
  /** Audit lines. Empty: nothing changes. */
  readonly actions: readonly string[];
}

export const NO_CHANGE: PendingTransition = { put: [], remove: [], putHosts: [], actions: [] };

/** The parts that differ between the two kinds. */
export interface PendingChange {
  readonly record: PendingRecord;
  /** For messages, such as "the pending step of `meshctl adopt --apply`". */
  readonly title: string;
  /** The length of the current deadline. The preparation has one, and the later phases share one. */
  readonly deadlineMs: number;
  /** The reason to reject another pending change, with the next action. */
  busyMessage(secondsLeft: number): string;
  overdueNotes(): readonly string[];
  /** The host runs the change unless the result's phase is `preparing`. */
  unitFor(host: string): PendingUnit;
  /** For a wave: the further steps in which the host takes part. */
  moreUnitsFor?(host: string): readonly PendingUnit[];
  /** For a wave: the ids of all its steps. */
  readonly stepIds?: readonly string[];
  /** Why it must be undone at once. */
  readonly fault?: string | undefined;
  /** False if no change of this kind that is stored without stages can rely on it. Absent: any may. */
  mayAffect?(kind: string): boolean;
  /** True if an edit of another resource invalidates the checks. */
  dependsOn(document: ResourceDocument): boolean;
  /** Ends the record, and changes no resource. */
  end(phase: FinalPhase, notes: readonly string[], nowMs: number): PendingTransition;
}

/**
 * Each subset of the changes, because any of them may be committed or undone. A subset's index has a
 * bit for each of its changes, so the first is empty and the last is complete.
 */
export const combinationsOf = (changes: readonly PendingChange[]): PendingChange[][] =>
  Array.from({ length: 2 ** changes.length }, (_, bits) =>
    changes.filter((_, at) => (bits >> at) & 1),
  );

/** The state as it will be if the changes are committed. */
export function withOverlay(state: MeshState, changes: readonly PendingChange[]): MeshState {
  if (changes.length === 0) return state;
  const rows = changes.flatMap(({ record: { put, version } }) =>
    put.map((document) => ({ document, revision: version })),
  );
  const remove = changes.flatMap(({ record }) => record.remove);
  const keyOfRow = ({ document }: StoredResource): string => keyText(keyOf(document));
  return { ...state, resources: withRows(state.resources, keyOfRow, rows, remove.map(keyText)) };
}

/** Stores the resources. They are still current, because each edit of one undoes the change. */
export function commitPending(
  state: MeshState,
  pending: PendingChange,
  notes: readonly string[],
  nowMs: number,
): PendingTransition {
  const { put, remove } = pending.record;
  const change = pending.end("promoted", notes, nowMs);
  const edits = editLines(editsOf(state, put, remove));
  return { ...change, put, remove, actions: [...change.actions, ...edits] };
}

/**
 * The title of a resource for which another change must undo the pending one, because the overlay
 * would hide it. `unchanged` holds resources that were applied again in their stored form.
 */
export function conflictWith(
  pending: PendingChange,
  state: MeshState,
  { put, remove }: Pick<PendingTransition, "put" | "remove">,
  unchanged: readonly ResourceDocument[] = [],
): string | undefined {
  const own = new Set([...pending.record.put.map(keyOf), ...pending.record.remove].map(keyText));
  const edited = editsOf(state, put, remove).flatMap(({ before, after }) =>
    [after, before].filter((one) => one !== undefined),
  );
  const found =
    [...edited, ...unchanged].find((one) => own.has(keyText(keyOf(one)))) ??
    edited.find((one) => pending.dependsOn(one));
  return found && titleOf(found);
}
