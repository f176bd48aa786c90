// Lists the changed fields that replay does not evaluate. It reports paths, and never values.

import { type Kind, kindOf } from "#agent/api/kinds.ts";
import { withApplySet } from "#agent/api/operator/apply-set.ts";
import type { UncheckedFields } from "#agent/api/operator/prediction.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Edit } from "#registry/model/edits.ts";
import { REPLAYED_FIELDS, SELECTING_FIELDS } from "./replayed-fields.ts";

export function uncheckedFields(edits: readonly Edit[]): UncheckedFields[] {
  return edits.flatMap(({ before, after, subject }) => {
    const replayed = (REPLAYED_FIELDS[kindOf(subject) as Kind] ?? []).map((path) => `spec.${path}`);
    const selecting = subject.kind === "Workload" ? [] : SELECTING_FIELDS;
    const fields = new Set<string>();
    const visit = (old: unknown, now: unknown, path: string): void => {
      if (replayed.includes(path) || isSameJson(old, now)) return;
      const hasReplayedPart =
        path === "spec" || replayed.some((known) => known.startsWith(`${path}.`));
      if (!hasReplayedPart) return void fields.add(path);
      for (const [key, ...values] of pairFields(old, now, selecting))
        visit(...values, /^\d+$/.test(key) ? path : `${path}.${key}`);
    };
    visit(before?.spec, after?.spec, "spec");
    for (const key of ["labels", "annotations"] as const)
      visit(metadataOf(before)?.[key] ?? {}, metadataOf(after)?.[key] ?? {}, `metadata.${key}`);
    return fields.size === 0 ? [] : { resource: titleOf(subject), fields: [...fields] };
  });
}

/** If a selecting field changes, each sibling counts as removed from some traffic and added to other. */
function pairFields(old: unknown, now: unknown, selecting: readonly string[]) {
  const before = new Map(Object.entries(old ?? {}));
  const after = new Map(Object.entries(now ?? {}));
  const selectsOthers = selecting.some((key) => !isSameJson(before.get(key), after.get(key)));
  return [...new Set([...before.keys(), ...after.keys()])].flatMap(
    (key): [string, unknown, unknown][] =>
      selectsOthers
        ? [
            [key, before.get(key), undefined],
            [key, undefined, after.get(key)],
          ]
        : [[key, before.get(key), after.get(key)]],
  );
}

/** The membership of an ApplySet affects no traffic. */
const metadataOf = (document: ResourceDocument | undefined) =>
  document && withApplySet(document).metadata;
