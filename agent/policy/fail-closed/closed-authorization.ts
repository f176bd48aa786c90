// The closed form of an AuthorizationPolicy: what it refuses at least, in fields that its reader knows. A DENY rule loses what is
// unknown and so matches more; an ALLOW rule that has anything unknown is left out, and its policy still refuses everybody else.
import { isMapping, type Mapping } from "../../api/schema/document.ts";
import type { DocumentReader, FieldPath } from "./document-reader.ts";
import { conditionForm } from "./value-forms.ts";

/** To be called before anything else of the spec is read. `place` is the spec's. */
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
  // Something beside the action and the rules is unknown: it may say whom the policy is for, and so whom it must not admit to.
  const isUnsure = reader.count > (action === known["action"] ? 0 : 1);
  const rules = readRules(known["rules"], reader, path.in("rules"));
  // It refuses nobody, so without its unknown parts it may log more.
  if (known["action"] === "AUDIT") return { ...selector, action, rules: rules.map(ruleOf) };
  if (isAllow) return { ...selector, rules: isUnsure ? [] : rules.filter(isWhole).map(ruleOf) };
  // Without rules, what is unknown may be what says whom it refuses.
  const isForAll = known["rules"] === undefined && isUnsure;
  return { ...selector, action: "DENY", rules: isForAll ? [{}] : rules.map(ruleOf) };
}

/** Refuses everybody at all workloads that the document may be about. */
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

/** Without its unknown parts it selects more workloads. */
export function readSelector(spec: Mapping, reader: DocumentReader, path: FieldPath): Mapping {
  if (spec["selector"] === undefined) return {};
  return { selector: reader.read(spec["selector"], path.in("selector")) };
}

/** A target that is not known stays in the list as `{}`: it may be any workload, also a gateway of another namespace. */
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

/** `from` or `to`: any of the list. Undefined: one of them may hold for everybody, so all do. */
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

/** All of the list must hold, so that one can be left out. */
function readConditions(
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
