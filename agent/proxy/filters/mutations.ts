// Applies the header and query mutations of filters to a request and to its response. Each mutation
// works on the result of the earlier ones.
import { concat } from "../../base/bytes.ts";
import { fieldBytes } from "../../policy/jwt/token-output.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { HeaderField } from "../../policy/routing.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { dropLookAlikes, foldedName } from "../../protocol/http1/strip.ts";
import type { RequestMutation } from "../context/http-filter.ts";
import type { FieldPlan, ForwardPlan } from "../http/request/traffic-plan.ts";
import { editQuery } from "./query.ts";

/**
 * CGI, WSGI and PHP treat `x_user` as `x-user`, so replacing or removing a header covers all such
 * spellings.
 */
const folded = (name: string): string => name.replace(/[^a-z0-9]/g, "-");
const without = (
  fields: readonly HeaderField[],
  names: Iterable<string>,
): readonly HeaderField[] => {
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
  const names = new Set(there.map(([name]) => name));
  const appended = append.filter(([name]) => names.has(name) || isElsewhere(name));
  return without([...there, ...appended], remove);
}

export function mutatedPlan(
  plan: ForwardPlan,
  mutations: readonly RequestMutation[],
  head: RequestHead,
): ForwardPlan {
  const request = withMutations(plan.request, mutations, head);
  const target = mutatedTarget(head.target, mutations);
  const rewrite = target === head.target ? plan.rewrite : { ...plan.rewrite, target };
  return request === plan.request && rewrite === plan.rewrite
    ? plan
    : { ...plan, request, rewrite, changed: (seen) => mutatedView(seen, mutations) };
}

/** `head` is given for a request. Other spellings of its replaced headers are dropped in place. */
export function withMutations(
  plan: FieldPlan,
  mutations: readonly RequestMutation[],
  head?: RequestHead,
): FieldPlan {
  const drops = new Set<string>();
  let lines: readonly HeaderField[] = [];
  for (const one of mutations) {
    const { remove = [], set = [] } = one;
    for (const name of [...remove, ...set.map(([name]) => name)]) drops.add(name);
    lines = mutatedFields(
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
 * Returns the request as the app will see it, so that a client cannot forge values that a filter
 * sets.
 */
export function mutatedView(
  request: RequestView,
  mutations: readonly RequestMutation[],
): RequestView {
  return mutations.length === 0 ? request : new MutatedView(request, mutations);
}

class MutatedView implements RequestView {
  readonly method: string;
  readonly path: string;
  readonly authority: string;
  readonly scheme: string;
  readonly addedNames: readonly string[];
  readonly #request: RequestView;
  readonly #mutations: readonly RequestMutation[];

  constructor(request: RequestView, mutations: readonly RequestMutation[]) {
    this.#request = request;
    this.#mutations = mutations;
    this.method = request.method;
    this.path = mutatedTarget(request.path, mutations);
    this.authority = request.authority;
    this.scheme = request.scheme;
    this.addedNames = mutations.flatMap(({ set = [], add = [] }) =>
      [...set, ...add].map(([name]) => name),
    );
  }

  /** Not copied, because the JWT filter may run after the filter that mutated the request. */
  get user(): RequestView["user"] {
    return this.#request.user;
  }

  header(name: string): string | undefined {
    return mutatedHeader(name, this.#request.header(name), this.#mutations);
  }

  headerValues(name: string): readonly string[] {
    return mutatedValues(name, this.#request.headerValues(name), this.#mutations);
  }
}

/** Returns a header's joined values after the mutations. Undefined means absent. */
export function mutatedHeader(
  name: string,
  value: string | undefined,
  mutations: readonly RequestMutation[],
): string | undefined {
  const values = mutatedValues(name, value === undefined ? [] : [value], mutations);
  return values.length === 0 ? undefined : values.join(",");
}

function mutatedValues(
  name: string,
  values: readonly string[],
  mutations: readonly RequestMutation[],
): readonly string[] {
  const before: readonly HeaderField[] = values.map((value) => [name, value]);
  const fields = mutations.reduce((seen, one) => mutatedFields(seen, one), before);
  return fields.filter(([one]) => one === name).map(([, value]) => value);
}

/** Returns the path and query after the mutations. */
export const mutatedTarget = (target: string, mutations: readonly RequestMutation[]): string =>
  mutations.reduce(
    (seen, { query }) => (query === undefined ? seen : editQuery(seen, query)),
    target,
  );
