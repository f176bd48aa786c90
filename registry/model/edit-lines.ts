// Builds the audit lines for changed resources: which fields changed, with old and new values.
// Values that often hold secrets are redacted.
import { pinnedModules } from "#agent/api/extensions/plugin-resources.ts";
import type { FieldChange } from "#agent/api/operator/audit.ts";
import { canonicalJson, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { auditLine } from "#registry/store/audit-line.ts";
import type { Edit } from "./edits.ts";
import { HIDDEN, isRegex, isSecret, withoutUrlSecrets } from "./redact.ts";

const VALUE_CHARS_MAX = 400;
const CHANGES_PER_RESOURCE_MAX = 12;
/**
 * Limit for all field changes in one version. Later resources of a large apply get only their
 * summary line.
 */
const CHANGE_CHARS_MAX = 32_000;

export function editLines(edits: readonly Edit[]): string[] {
  let leftChars = CHANGE_CHARS_MAX;
  return edits.map(({ before, after, subject }) => {
    const action = `${after === undefined ? "delete" : "apply"} ${titleOf(subject)}`;
    if (leftChars <= 0) return auditLine(action);
    const all = [...differences(partsOf(before), partsOf(after), "")];
    const more = all.length - CHANGES_PER_RESOURCE_MAX;
    const listed = all.slice(0, CHANGES_PER_RESOURCE_MAX);
    const line = auditLine(action, more > 0 ? [...listed, { path: `(${more} more)` }] : listed);
    leftChars -= line.length - action.length;
    return line;
  });
}

function partsOf(document: ResourceDocument | undefined): unknown {
  const { labels, annotations } = document?.metadata ?? {};
  // Annotations are redacted, but the log must identify the code of a plug-in.
  const modules = (document && pinnedModules(document).join(" ")) || undefined;
  return { modules, metadata: { labels, annotations }, spec: document?.spec ?? {} };
}

function* differences(
  before: unknown,
  after: unknown,
  path: string,
  isOfRegex = false,
): Iterable<FieldChange> {
  if (canonicalJson(before) === canonicalJson(after)) return;
  if (Array.isArray(before) && Array.isArray(after) && before.length === after.length) {
    for (const [i, one] of before.entries()) yield* differences(one, after[i], `${path}[${i}]`);
  } else if (isMapping(before) && isMapping(after)) yield* fieldDifferences(before, after, path);
  else yield changeOf(path, before, after, (value) => redactedJson(value, isOfRegex));
}

function* fieldDifferences(before: Mapping, after: Mapping, path: string): Iterable<FieldChange> {
  const [old, now] = [new Map(Object.entries(before)), new Map(Object.entries(after))];
  for (const name of new Set([...old.keys(), ...now.keys()])) {
    const [from, to] = [old.get(name), now.get(name)];
    const at = path === "" ? name : `${path}.${name}`;
    const isOfRegex = isRegex(name, before) && isRegex(name, after);
    if (!isSecret(name, before) && !isSecret(name, after))
      yield* differences(from, to, at, isOfRegex);
    else if (canonicalJson(from) !== canonicalJson(to)) yield changeOf(at, from, to, () => HIDDEN);
  }
}

const changeOf = (
  path: string,
  before: unknown,
  after: unknown,
  format: (value: unknown) => string,
): FieldChange => ({
  path: cut(path),
  ...(before === undefined ? {} : { before: cut(format(before)) }),
  ...(after === undefined ? {} : { after: cut(format(after)) }),
});

const redactedJson = (value: unknown, isOfRegex: boolean): string =>
  JSON.stringify(value, function hide(this: unknown, name, inner: unknown) {
    if (isSecret(name, this)) return HIDDEN;
    if (typeof inner !== "string") return inner;
    return withoutUrlSecrets(inner, name === "" ? isOfRegex : isRegex(name, this));
  });

const cut = (text: string): string =>
  text.length <= VALUE_CHARS_MAX ? text : `${text.slice(0, VALUE_CHARS_MAX)}...`;
