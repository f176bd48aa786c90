// Derives one change from a seed: a kind of edit by its weight, one of its edits, and sometimes a
// mistake in one of the new values. It uses nothing about the mesh's detection of harm.
import assert from "node:assert/strict";
import { parse } from "yaml";
import { kindOf } from "#agent/api/kinds.ts";
import { type Document, keyOf, resource } from "./documents.ts";
import { EDIT_KINDS, type Step } from "./edits.ts";
import { alter, choose, fieldsBelow, randomFrom, replace } from "./mutation.ts";

export interface Change {
  /** The changed and the new resources, for one apply. */
  readonly documents: readonly Document[];
  readonly description: string;
  /** Only for a change from the histories. */
  readonly isMistyped?: boolean;
}

const MISTYPED_SHARE = 0.4;
const WEIGHTED_KINDS = EDIT_KINDS.flatMap((kind) =>
  Array.from({ length: kind.weight }, () => kind),
);

export function drawEdit(stored: readonly Document[], seed: number): Change {
  const random = randomFrom(seed);
  const { title, edits } = choose(random, WEIGHTED_KINDS);
  const steps = choose(random, edits);
  const documents = applySteps(stored, steps);
  const places = steps.map(([kind, id, path]) => `${kind} ${id} ${path}`.trim()).join(", ");
  if (random.unit() >= MISTYPED_SHARE)
    return { documents, description: `${title}: ${places}`, isMistyped: false };

  const newValues = steps.flatMap((step) => {
    const [kind, id, path] = step;
    const document = find(documents, step);
    const written = `spec.${path && `${path.replace("+", "")}.`}`;
    return fieldsBelow(document.spec, ["spec"])
      .filter((field) => typeof field.value !== "object")
      .filter((field) => `${field.path.join(".")}.`.startsWith(written))
      .map((field) => ({ kind, id, document, field }));
  });
  for (;;) {
    const { kind, id, document, field } = choose(random, newValues);
    // An operator copies from resources of the same kind.
    const examples = stored.filter((other) => kindOf(other) === kind);
    const value = alter(random, field, undefined, examples);
    const mistyped = replace(document, field.path, value) as Document;
    if (examples.some((example) => Bun.deepEquals(example, mistyped))) continue; // it undid the edit
    const mistake = `${kind} ${id} ${field.path.join(".")}: ${JSON.stringify(field.value)} -> ${JSON.stringify(value)}`;
    return {
      documents: documents.with(documents.indexOf(document), mistyped),
      description: `${title}, mistyped in ${mistake}; the edit: ${places}`,
      isMistyped: true,
    };
  }
}

/** Returns the resources that the steps change or create. */
export function applySteps(stored: readonly Document[], steps: readonly Step[]): Document[] {
  const changed = new Map<string, Document>();
  for (const step of steps) {
    const [kind, id, path, value] = step;
    const document =
      path === ""
        ? resource(kind, id, value)
        : structuredClone(find([...changed.values(), ...stored], step));
    if (path !== "") write(document.spec, path.split("."), parse(value));
    changed.set(keyOf(document), document);
  }
  return [...changed.values()];
}

function find(documents: readonly Document[], [kind, id]: Step): Document {
  const key = keyOf(resource(kind, id, ""));
  return documents.find((document) => keyOf(document) === key) ?? assert.fail(`${key} is missing`);
}

function write(parent: unknown, [key = "", ...rest]: readonly string[], value: unknown): void {
  const fields = parent as Record<string, unknown>;
  if (rest.length > 0) write(fields[key], rest, value);
  else if (key.startsWith("+")) (parent as unknown[]).splice(Number(key), 0, value);
  else fields[key] = value;
}
