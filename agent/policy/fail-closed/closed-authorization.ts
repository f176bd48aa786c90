// The fail-closed form of an AuthorizationPolicy: it denies at least as much, using only supported
// fields. A DENY rule loses its unknown parts and so matches more. An ALLOW rule with any unknown
// part is dropped, and its policy still denies all other clients.
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import type { DocumentReader, FieldPath } from "./document-reader.ts";
import { conditionForm } from "./value-forms.ts";

/** Call this before anything else of the spec is read. `path` is the spec's path. */
export function closedAuthorization(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): Mapping {
  const known = reader.read(spec, path);
  if (!isMapping(spec)) return { action: "DENY", rules: [{}] };
  const selector = {
    ...readSelector(known, reader, path),
    ...readTargets(known["targetRefs"], reader, path.in("targetRefs")),
  };
  if (known["provider"] !== undefined) reader.read(known["provider"], path.in("provider"));
  const { action } = spec;
  const isAllow = action === undefined || action === "ALLOW";
  // An unknown field beside the action and the rules may restrict the policy's scope, so its ALLOW
  // rules cannot be trusted.
  const isUnsure = reader.count > (action === known["action"] ? 0 : 1);
  const rules = readRules(known["rules"], reader, path.in("rules"));
  // An AUDIT policy denies nothing, so it may safely log more without its unknown parts.
  if (known["action"] === "AUDIT") return { ...selector, action, rules: rules.map(ruleOf) };
  if (isAllow) return { ...selector, rules: isUnsure ? [] : rules.filter(isWhole).map(ruleOf) };
  // Without rules, an unknown field may be the one that selects the denied clients.
  const isForAll = known["rules"] === undefined && isUnsure;
  return { ...selector, action: "DENY", rules: isForAll ? [{}] : rules.map(ruleOf) };
}

/** Denies all clients at every workload that the document may apply to. */
export function denyAll(spec: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  const known = isMapping(spec) ? spec : {};
  const at = path.in("targetRefs");
  return {
    ...readSelector(known, reader, path),
    ...(at.field === undefined ? {} : readTargets(known["targetRefs"], reader, at)),
    action: "DENY",
    rules: [{}],
  };
}

/** Dropping unknown parts makes the selector match more workloads. */
export function readSelector(spec: Mapping, reader: DocumentReader, path: FieldPath): Mapping {
  if (spec["selector"] === undefined) return {};
  return { selector: reader.read(spec["selector"], path.in("selector")) };
}

/**
 * An unknown target stays in the list as `{}`, which means any workload, including a gateway of
 * another namespace.
 */
function readTargets(targets: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  if (targets === undefined) return {};
  const before = reader.count;
  const read = reader.nonEmptyList(targets, path).map((one, i) => {
    const start = reader.count;
    const { kind, name, ...more } = reader.read(one, path.item(i));
    if (kind !== undefined && name !== undefined) return { ...more, kind, name };
    const isClosed = isMapping(one) && Object.keys(one).length === 0;
    if (reader.count === start && !isClosed) reader.note(path.item(i));
    return {};
  });
  if (reader.count === before) return { targetRefs: targets };
  return { targetRefs: read.length === 0 ? [{}] : read };
}

interface ReadRule {
  readonly rule: Mapping;
  readonly isWhole: boolean;
}
const isWhole = (read: ReadRule): boolean => read.isWhole;
const ruleOf = ({ rule }: ReadRule): Mapping => rule;

function readRules(rules: unknown, reader: DocumentReader, path: FieldPath): readonly ReadRule[] {
  if (rules === undefined) return [];
  if (Array.isArray(rules))
    return rules.map((rule: unknown, i) => {
      const before = reader.count;
      const read = readRule(rule, reader, path.item(i));
      return { rule: read, isWhole: reader.count === before };
    });
  reader.note(path);
  return [{ rule: {}, isWhole: false }];
}

function readRule(rule: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  const { from, to, when } = reader.read(rule, path);
  return {
    ...optional("from", readAlternatives(from, "source", reader, path.in("from"))),
    ...optional("to", readAlternatives(to, "operation", reader, path.in("to"))),
    ...optional("when", readConditions(when, reader, path.in("when"))),
  };
}

/**
 * Reads `from` or `to`, in which any entry may match. Returns undefined, meaning "match all", if
 * one entry could match everything.
 */
export function readAlternatives(
  list: unknown,
  name: "source" | "operation",
  reader: DocumentReader,
  path: FieldPath,
): readonly Mapping[] | undefined {
  if (list === undefined) return undefined;
  const before = reader.count;
  const read = reader.nonEmptyList(list, path).map((item, i) => {
    const at = path.item(i);
    return reader.read(reader.read(item, at)[name], at.in(name));
  });
  const isEverybody = read.length === 0 || read.some((one) => Object.keys(one).length === 0);
  if (isEverybody && reader.count === before) reader.note(path);
  return isEverybody ? undefined : read.map((one) => ({ [name]: one }));
}

/** All conditions must match, so dropping an unknown one only widens the rule. */
export function readConditions(
  list: unknown,
  reader: DocumentReader,
  path: FieldPath,
): readonly Mapping[] | undefined {
  if (list === undefined) return undefined;
  const read = reader.nonEmptyList(list, path).flatMap((item, i): Mapping | readonly Mapping[] => {
    const before = reader.count;
    const condition = reader.read(item, path.item(i));
    const { key, values, notValues } = condition;
    const isRead = [values, notValues].every((one) => one === undefined || conditionForm(key)(one));
    if (reader.count === before && (!isRead || (values ?? notValues) === undefined || !key))
      reader.note(path.item(i));
    return reader.count === before ? condition : [];
  });
  return read.length === 0 ? undefined : read;
}

const optional = (name: string, value: unknown): Mapping =>
  value === undefined ? {} : { [name]: value };
