// Sets of requests in disjunctive normal form, which is the form of an AuthorizationPolicy's rules.
import { Untranslatable, unlessEmpty } from "./patch.ts";

interface Condition {
  /** A key of NEGATED_FIELDS, or a key of an AuthorizationPolicy's `when`. */
  readonly key: string;
  /** Each is exact, `prefix*`, `*suffix` or `*`. */
  readonly values: readonly string[];
  readonly isNegated?: boolean;
}

/** A request is in the set if it meets all conditions of any entry. */
export type Requests = readonly (readonly Condition[])[];

export const ALL: Requests = [[]];
const ALTERNATIVES_MAX = 512;
const NEGATED_FIELDS = {
  hosts: "notHosts",
  ports: "notPorts",
  methods: "notMethods",
  paths: "notPaths",
};

export const isAll = (requests: Requests): boolean =>
  requests.some((conditions) => conditions.length === 0);

export function where(key: string, ...values: string[]): Requests {
  const isAlways = key in NEGATED_FIELDS && values.some((value) => /^\/?\*$/.test(value));
  return isAlways ? ALL : [[{ key, values }]];
}

export const and = (...sets: Requests[]): Requests =>
  sets.reduce((left, right) => {
    if (left.length * right.length > ALTERNATIVES_MAX)
      throw new Untranslatable(`its conditions need more than ${ALTERNATIVES_MAX} rules`);
    const products = left.flatMap((first) =>
      right.flatMap((second) => simplify([...first, ...second])),
    );
    return [...new Map(products.map((product) => [JSON.stringify(product), product])).values()];
  }, ALL);

export const not = (requests: Requests): Requests =>
  and(
    ...requests.map((conditions) =>
      conditions.map((condition) => [{ ...condition, isNegated: !condition.isNegated }]),
    ),
  );

/** Restricts each entry to the requests that no earlier entry matches. */
export function firstMatches<T extends { readonly requests: Requests }>(
  entries: readonly T[],
): T[] {
  let rest = ALL;
  return entries.map((entry) => {
    const requests = and(entry.requests, rest);
    rest = and(rest, not(entry.requests));
    return { ...entry, requests };
  });
}

/** Leaves at most one positive and one negative condition for each field of an operation. */
function simplify(conditions: readonly Condition[]): Requests {
  const result = conditions.filter(({ key }) => !(key in NEGATED_FIELDS));
  for (const key of Object.keys(NEGATED_FIELDS)) {
    const own = conditions.filter((condition) => condition.key === key);
    const wanted = own.flatMap(({ values, isNegated }) => (isNegated ? [] : [values]));
    const unwanted = own.flatMap(({ values, isNegated }) => (isNegated ? values : []));
    const values = wanted
      .reduce(intersect, ["*"])
      .filter((value) => !unwanted.some((pattern) => includes(pattern, value)));
    if (values.length === 0) return [];
    if (wanted.length > 0) result.push({ key, values });
    const excluded = unwanted.filter((pattern) =>
      values.some((value) => includes(value, pattern) || arePrefixAndSuffix(value, pattern)),
    );
    if (excluded.length > 0) result.push({ key, values: [...new Set(excluded)], isNegated: true });
  }
  return [result];
}

export const includes = (pattern: string, other: string): boolean =>
  pattern === other ||
  (pattern.endsWith("*") && other.startsWith(pattern.slice(0, -1))) ||
  (pattern.startsWith("*") && other.endsWith(pattern.slice(1)));

const arePrefixAndSuffix = (first: string, second: string): boolean =>
  (first.startsWith("*") && second.endsWith("*")) ||
  (first.endsWith("*") && second.startsWith("*"));

const intersect = (left: readonly string[], right: readonly string[]): readonly string[] =>
  [...new Set(left)].flatMap((first) =>
    right.flatMap((second) => {
      if (includes(first, second)) return second;
      if (includes(second, first)) return first;
      if (!arePrefixAndSuffix(first, second)) return [];
      throw new Untranslatable("one rule cannot require both a prefix and a suffix");
    }),
  );

/** The rules of an AuthorizationPolicy. Alternatives with the same `when` share a rule. */
export function toRules(requests: Requests) {
  const alternatives = and(requests).map((conditions) => ({
    operation: Object.entries(NEGATED_FIELDS).flatMap(([field, negated]) =>
      conditions
        .filter(({ key }) => key === field)
        .map(({ values, isNegated }) => [isNegated ? negated : field, values] as const),
    ),
    when: conditions
      .filter(({ key }) => !(key in NEGATED_FIELDS))
      .map(({ key, values, isNegated }) => ({ key, [isNegated ? "notValues" : "values"]: values })),
  }));
  return [...Map.groupBy(alternatives, ({ when }) => JSON.stringify(when)).values()].map(
    (group) => ({
      to: group.some(({ operation }) => operation.length === 0)
        ? undefined
        : group.map(({ operation }) => ({ operation: Object.fromEntries(operation) })),
      when: unlessEmpty(group[0]?.when ?? []),
    }),
  );
}

/** For a resource with one `to` and `when`. The result is empty for the empty set. */
export function toSingleRule(requests: Requests) {
  const rules = toRules(requests);
  if (rules.length > 1) throw new Untranslatable("it has alternatives with different headers");
  return rules;
}

/** Like toSingleRule, for the kinds in which a host matches with any port. */
export const toPortlessRule = (requests: Requests) =>
  toSingleRule(
    requests.map((conditions) =>
      conditions.map((condition) =>
        condition.key === "hosts"
          ? {
              ...condition,
              values: condition.values.filter(
                (host) => !host.endsWith(":*") || !condition.values.includes(host.slice(0, -2)),
              ),
            }
          : condition,
      ),
    ),
  );
