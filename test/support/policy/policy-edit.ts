// Applies the edit that an explanation suggests to the source resource.
import type { PolicyChange } from "#agent/api/session/explain.ts";

type Node = Record<string | number, unknown>;

/** Returns a copy of `resource` with the change applied. */
export function edited(resource: object, { path, edit, value }: PolicyChange): object {
  const copy = structuredClone(resource) as Node;
  const steps = [...path.matchAll(/([A-Za-z]+)|\[(\d+)\]|\["([^"]+)"\]/g)].map(
    ([, field, index, key]) => (index === undefined ? (field ?? key ?? "") : Number(index)),
  );
  const last = steps.pop();
  if (last === undefined) throw new Error(`no path in ${JSON.stringify(path)}`);
  let at = copy;
  for (const [i, step] of steps.entries()) {
    at[step] ??= typeof (steps[i + 1] ?? last) === "number" ? [] : {};
    at = at[step] as Node;
  }
  if (edit === "add") at[last] = [...((at[last] as unknown[] | undefined) ?? []), value];
  else at[last] = value;
  return copy;
}
