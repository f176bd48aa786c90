// One resource before and after a change. The operator's role is checked on these.
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { Problem } from "../../agent/base/result.ts";
import { keyOf, keyText, type MeshState, type ResourceKey } from "../store/store.ts";

export interface Edit {
  /** Undefined: the change creates the resource. */
  readonly before: ResourceDocument | undefined;
  /** Undefined: the change deletes the resource. */
  readonly after: ResourceDocument | undefined;
  /** One of the two, for kind and name. */
  readonly subject: ResourceDocument;
}

/** Returns why the operator may not make the edits; none: they are allowed. `documents`: all resources before the change. */
export type EditCheck = (
  edits: readonly Edit[],
  documents: readonly ResourceDocument[],
) => readonly Problem[];

/** By keyText(), which equals refOf(). It holds at least the stored documents of these keys. */
export function storedAs(
  resources: MeshState["resources"],
  keys: readonly ResourceKey[],
): Map<string, ResourceDocument> {
  const names = new Set(keys.map(({ name }) => name));
  const found = resources.filter(({ document }) => names.has(document.metadata.name));
  return new Map(found.map(({ document }) => [keyText(keyOf(document)), document]));
}

/** A key that names no stored resource makes no edit. */
export function editsOf(
  { resources }: MeshState,
  put: readonly ResourceDocument[],
  remove: readonly ResourceKey[],
): Edit[] {
  const stored = storedAs(resources, [...put.map(keyOf), ...remove]);
  return [
    ...put.map((after) => ({ before: stored.get(keyText(keyOf(after))), after, subject: after })),
    ...remove
      .flatMap((key) => stored.get(keyText(key)) ?? [])
      .map((before) => ({ before, after: undefined, subject: before })),
  ];
}

export const refusedEdits = (
  check: EditCheck | undefined,
  edits: readonly Edit[],
  { resources }: MeshState,
): readonly Problem[] =>
  check?.(
    edits,
    resources.map(({ document }) => document),
  ) ?? [];
