// An edit is one resource before and after a change. Role checks run on edits.
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { keyOf, keyText, type MeshState, type ResourceKey } from "#registry/store/store.ts";
import { documentsOf, withNames } from "./document-index.ts";

export interface Edit {
  /** Undefined: the change creates the resource. */
  readonly before: ResourceDocument | undefined;
  /** Undefined: the change deletes the resource. */
  readonly after: ResourceDocument | undefined;
  /** Whichever of the two exists, for its kind and name. */
  readonly subject: ResourceDocument;
}

/**
 * Returns the reasons why the operator may not make the edits; empty if allowed. `documents` holds
 * all resources before the change, and `state` the hosts too. Without it, no placement is allowed.
 */
export type EditCheck = (
  edits: readonly Edit[],
  documents: readonly ResourceDocument[],
  state?: MeshState,
) => readonly Problem[];

/**
 * Stored documents by keyText(), which equals refOf(). The map contains at least those with the
 * given keys.
 */
export function storedAs(
  resources: MeshState["resources"],
  keys: readonly ResourceKey[],
): Map<string, ResourceDocument> {
  const names = new Set(keys.map(({ name }) => name));
  return new Map(withNames(documentsOf(resources), names).map((one) => [refOf(one), one]));
}

/** The edits of a change. Removing a resource that is not stored yields no edit. */
export function editsOf(
  { resources }: MeshState,
  put: readonly ResourceDocument[],
  remove: readonly ResourceKey[],
): Edit[] {
  const stored = storedAs(resources, [...put.map(keyOf), ...remove]);
  return [
    ...put.map((after) => ({ before: stored.get(refOf(after)), after, subject: after })),
    ...remove
      .flatMap((key) => stored.get(keyText(key)) ?? [])
      .map((before) => ({ before, after: undefined, subject: before })),
  ];
}

export const refusedEdits = (
  check: EditCheck | undefined,
  edits: readonly Edit[],
  state: MeshState,
): readonly Problem[] => check?.(edits, documentsOf(state.resources), state) ?? [];
