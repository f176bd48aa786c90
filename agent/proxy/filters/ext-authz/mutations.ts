// Applies the header and query mutations of ext_authz providers to an allowed request and to its
// response. Each provider sees the result of the earlier ones.
import { bytesOf, concat, readLatin1 } from "../../../base/bytes.ts";
import { fieldBytes } from "../../../policy/jwt/token-output.ts";
import type { RequestView } from "../../../policy/request-view.ts";
import type { CheckResult, Field, FieldEdits } from "../../../protocol/ext-authz/check.ts";
import type { RequestHead } from "../../../protocol/http1/head.ts";
import { dropLookAlikes, foldedName } from "../../../protocol/http1/strip.ts";
import type { FieldPlan, ForwardPlan } from "../../http/request/traffic-plan.ts";
import { editQuery } from "./query.ts";

export type Allowed = Extract<CheckResult, { readonly is: "allowed" }>;

const bytesIn = (fields: readonly Field[]): number => fieldBytes(fields).length;

/** Upper bound of the bytes that these mutations add to a head. */
export const editBytes = (results: readonly Allowed[]): number =>
  results.reduce(
    (sum, { request, append, response, query }) =>
      sum +
      bytesIn(query?.set ?? []) +
      Math.max(
        bytesIn([...request.set, ...request.add, ...append]),
        bytesIn([...response.set, ...response.add]),
      ),
    0,
  );

interface Edits extends FieldEdits {
  readonly append: readonly Field[];
}
const requestEdits = ({ request, append }: Allowed): Edits => ({ ...request, append });
const responseEdits = ({ response }: Allowed): Edits => ({ ...response, append: [] });

/**
 * CGI, WSGI and PHP treat `x_user` as `x-user`, so replacing or removing a header covers all such
 * spellings.
 */
const folded = (name: string): string => name.replace(/[^a-z0-9]/g, "-");
const without = (fields: readonly Field[], names: Iterable<string>): readonly Field[] => {
  const gone = new Set([...names].map(folded));
  return gone.size === 0 ? fields : fields.filter(([name]) => !gone.has(folded(name)));
};

/**
 * Applies edits in Envoy's order: set, add, append, remove. If a name is set several times, the
 * last value wins. `isElsewhere`: the message has that header in addition to `fields`.
 */
function edited(
  fields: readonly Field[],
  { set, add, append, remove }: Edits,
  isElsewhere: (name: string) => boolean = () => false,
): readonly Field[] {
  const last = new Map(set);
  const there = [...without(fields, last.keys()), ...last, ...add];
  const names = new Set(there.map(([name]) => name));
  const appended = append.filter(([name]) => names.has(name) || isElsewhere(name));
  return without([...there, ...appended], remove);
}

export function amend(
  plan: ForwardPlan,
  results: readonly Allowed[],
  head: RequestHead,
): ForwardPlan {
  if (results.length === 0) return plan;
  const request = withEdits(plan.request, results.map(requestEdits), head);
  // A response passes the providers in reverse order.
  const response = withEdits(plan.response, results.map(responseEdits).reverse());
  const target = amendedTarget(head.target, results);
  const rewrite = target === head.target ? plan.rewrite : { ...plan.rewrite, target };
  return request === plan.request && response === plan.response && rewrite === plan.rewrite
    ? plan
    : { ...plan, request, response, rewrite, changed: (seen) => amendedView(seen, results) };
}

function withEdits(plan: FieldPlan, edits: readonly Edits[], head?: RequestHead): FieldPlan {
  const drops = new Set<string>();
  let lines: readonly Field[] = [];
  for (const one of edits) {
    for (const name of [...one.remove, ...one.set.map(([name]) => name)]) drops.add(name);
    lines = edited(
      lines,
      one,
      (name) => !drops.has(name) && head !== undefined && head.find(name) >= 0,
    );
  }
  if (drops.size + lines.length === 0) return plan;
  if (head !== undefined) for (const name of drops) dropLookAlikes(head, foldedName(name));
  return {
    ...plan,
    drops: [...plan.drops, ...drops],
    tail: concat([plan.tail, fieldBytes(lines)]),
  };
}

/**
 * Returns the request as the app will see it, so that a client cannot forge values that a provider
 * sets.
 */
export function amendedView(request: RequestView, results: readonly Allowed[]): RequestView {
  if (results.length === 0) return request;
  const { method, authority, scheme, user } = request;
  const path = amendedTarget(request.path, results);
  const header = (name: string): string | undefined => {
    const value = request.header(name);
    const before: readonly Field[] = value === undefined ? [] : [[name, value]];
    const fields = results.reduce((seen, result) => edited(seen, requestEdits(result)), before);
    const values = fields.filter(([one]) => one === name).map(([, one]) => one);
    return values.length === 0 ? undefined : values.join(",");
  };
  const addedNames = results.flatMap(({ request: { set, add } }) =>
    [...set, ...add].map(([name]) => name),
  );
  return { method, path, authority, scheme, user, header, addedNames };
}

/** Returns the path and query after the mutations. */
export const amendedTarget = (target: string, results: readonly Allowed[]): string =>
  results.reduce(
    (seen, { query }) => (query === undefined ? seen : editQuery(seen, query)),
    target,
  );

/** Applies the mutations to fields in parsed form, with one character per byte. */
export const amendedFields = (
  fields: readonly Field[],
  results: readonly Allowed[],
): readonly Field[] =>
  results.reduce((seen, { request, append }) => {
    const { set, add, remove } = request;
    const [sets, adds, appends] = [set, add, append].map((some) => some.map(asRead));
    return edited(seen, { set: sets ?? [], add: adds ?? [], append: appends ?? [], remove });
  }, fields);

export const asRead = ([name, value]: Field): Field => {
  const bytes = bytesOf(value);
  return [name, readLatin1(bytes, 0, bytes.length)];
};
