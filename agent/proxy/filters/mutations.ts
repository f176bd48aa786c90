// Applies the header and query mutations of filters to a request and to its response. Each mutation
// works on the result of the earlier ones.
import { bytesOf, concat, readLatin1 } from "#agent/base/bytes.ts";
import { fieldBytes } from "#agent/policy/jwt/token-output.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { appendFields, replaceQuery } from "#agent/protocol/http1/extend.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { dropAllLookAlikes } from "#agent/protocol/http1/strip.ts";
import type { HeaderMutation, RequestMutation } from "#agent/proxy/context/http-filter.ts";
import type { FieldPlan, ForwardPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import { editQuery } from "./query.ts";

/** Applies a mutation to the head. Returns false if the head gets too large. */
export function mutateHead(head: RequestHead, mutation: RequestMutation): boolean {
  dropAllLookAlikes(head, replacedBy(mutation));
  const fields = mutatedFields([], mutation, (name) => head.find(name) >= 0);
  // Policies must see a value as the app's parser reads it.
  const lines = fieldBytes(fields.map(([name, value]) => [name, withoutBlanks(value)]));
  if (!appendFields(head, lines)) return false;
  if (mutation.query === undefined || head.targetForm !== "origin") return true;
  const query = head.target.slice(head.path.length);
  return replaceQuery(head, bytesOf(editQuery(query, mutation.query)));
}

const SPACE = 32;
export const withoutBlanks = (value: string): string =>
  value.charCodeAt(0) > SPACE && value.charCodeAt(value.length - 1) > SPACE
    ? value
    : value.replace(/^[ \t]+|(?<![ \t])[ \t]+$/g, "");

const replacedBy = ({ set = [], remove = [] }: HeaderMutation): string[] => [
  ...remove,
  ...set.map(([name]) => name),
];

/** Headers that the agent adds or extends when it forwards a request, after all filters. */
const WRITTEN_LAST = ["x-forwarded-for", "x-forwarded-proto", "x-request-id"];

export const overriddenBy = (mutation: HeaderMutation): string[] =>
  replacedBy(mutation).filter((name) => WRITTEN_LAST.includes(name));

/** Makes the plan forward these headers as the filters left them, unless the route replaces them. */
export function withOverrides(
  plan: ForwardPlan,
  overridden: readonly string[],
  head: RequestHead,
): ForwardPlan {
  const { drops, tail } = plan.request;
  const names = overridden.filter((name) => !drops.includes(name));
  const fields = names.flatMap((name) => head.values(name).map((value) => [name, value] as const));
  const request = { drops: [...drops, ...names], tail: concat([fieldBytes(fields), tail]) };
  return { ...plan, request };
}

/**
 * CGI, WSGI and PHP treat `x_user` as `x-user`, so replacing or removing a header covers all such
 * spellings.
 */
const folded = (name: string): string => name.replace(/[^a-z0-9]/g, "-");
const without = (
  fields: readonly HeaderField[],
  names: Iterable<string>,
): readonly HeaderField[] => {
  if (fields.length === 0) return fields;
  const gone = new Set([...names].map(folded));
  return gone.size === 0 ? fields : fields.filter(([name]) => !gone.has(folded(name)));
};

/**
 * Applies a mutation in Envoy's order: set, add, append, remove. If a name is set several times, the
 * last value wins. `isElsewhere`: the message has that header in addition to `fields`.
 */
export function mutatedFields(
  fields: readonly HeaderField[],
  { set = [], add = [], append = [], remove = [] }: RequestMutation,
  isElsewhere: (name: string) => boolean = () => false,
): readonly HeaderField[] {
  const last = new Map(set);
  const there = [...without(fields, last.keys()), ...last, ...add];
  if (append.length + remove.length === 0) return there;
  const names = new Set(there.map(([name]) => name));
  const appended = append.filter(([name]) => names.has(name) || isElsewhere(name));
  return without([...there, ...appended], remove);
}

/** Returns a response's edits, followed by the mutations. */
export function withMutations(plan: FieldPlan, mutations: readonly HeaderMutation[]): FieldPlan {
  const drops = mutations.flatMap(replacedBy);
  const lines = mutations.reduce<readonly HeaderField[]>(
    (seen, one) => mutatedFields(seen, one),
    [],
  );
  if (drops.length + lines.length === 0) return plan;
  return {
    ...plan,
    drops: [...plan.drops, ...drops],
    tail: concat([...linesWithout(plan.tail, drops), fieldBytes(lines)]),
  };
}

/** A plan's `drops` apply only to the app's headers, and not to the lines that the route adds. */
function linesWithout(tail: Uint8Array, names: readonly string[]): Uint8Array[] {
  if (tail.length === 0 || names.length === 0) return [tail];
  return [...readLatin1(tail, 0, tail.length).matchAll(/([^:]+):[^\n]*\n/g)]
    .filter(([, name = ""]) => !names.includes(name))
    .map((line) => tail.subarray(line.index, line.index + line[0].length));
}

/** Returns a response header's joined values after the mutations. Undefined means absent. */
export function mutatedHeader(
  name: string,
  value: string | undefined,
  mutations: readonly HeaderMutation[],
): string | undefined {
  const before: readonly HeaderField[] = value === undefined ? [] : [[name, value]];
  const fields = mutations.reduce((seen, one) => mutatedFields(seen, one), before);
  const values = fields.filter(([one]) => one === name).map(([, one]) => one);
  return values.length === 0 ? undefined : values.join(",");
}
