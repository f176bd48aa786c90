// Converts an ordered list of permissions to sets of requests that an AuthorizationPolicy can
// express. In Consul the first matching permission wins. Our rules are unordered, so each rule
// excludes the earlier permissions.
import type { AuthorizationRuleSpec } from "#agent/api/security/security.ts";
import { matchesPattern } from "#agent/policy/authz/patterns.ts";
import type { Verdict } from "./consul/input.ts";
import { filled, sorted } from "./draft.ts";

/** Maximum rules for one client of one service. Each excluded permission can multiply them. */
export const SETS_MAX = 128;

export const PATH = "path";
export const METHOD = "method";

/** The field matches one of the patterns; with `isNot`, it matches none or is absent. */
export interface Condition {
  /** PATH, METHOD, or the key of a rule's `when`. */
  readonly key: string;
  readonly patterns: readonly string[];
  readonly isNot?: boolean;
}

/** The requests that meet all conditions. At most one positive condition is about the path, and one about the method. */
export type RequestSet = readonly Condition[];

export interface Permission {
  readonly verdict: Verdict;
  readonly requests: RequestSet;
}

/**
 * The requests whose first matching permission has this verdict. Undefined if that takes more than
 * SETS_MAX sets.
 */
export function requestsWith(
  verdict: Verdict,
  permissions: readonly Permission[],
): readonly RequestSet[] | undefined {
  const found: RequestSet[] = [];
  for (const [i, permission] of permissions.entries()) {
    if (permission.verdict !== verdict) continue;
    let sets = [permission.requests];
    for (const earlier of permissions.slice(0, i)) {
      if (earlier.verdict === verdict) continue;
      sets = sets.flatMap((set) => without(set, earlier.requests));
      if (sets.length > SETS_MAX) return undefined;
    }
    found.push(...sets.filter((set) => !isEmpty(set)));
    if (found.length > SETS_MAX) return undefined;
  }
  return found.some((set) => set.length === 0) ? [[]] : found;
}

/** De Morgan: a request is outside `other` when it fails one of its conditions. */
function without(set: RequestSet, other: RequestSet): RequestSet[] {
  if (other.some((condition) => implies(set, opposite(condition)))) return [set];
  return other.filter((one) => !implies(set, one)).map((one) => [...set, opposite(one)]);
}

/** Several earlier permissions together can exclude all methods or paths of a later one. */
const isEmpty = (set: RequestSet): boolean =>
  set.some(({ key, patterns, isNot }) => {
    const excluded = set.flatMap((one) => (one.key === key && one.isNot ? one.patterns : []));
    return !isNot && (key === METHOD || key === PATH) && isWithin(patterns, excluded);
  });

const opposite = (condition: Condition): Condition => ({ ...condition, isNot: !condition.isNot });

/** True only if every request of the set meets the condition. It may miss cases, which costs only a longer policy. */
function implies(set: RequestSet, wanted: Condition): boolean {
  return set.some((known) => {
    if (known.key !== wanted.key) return false;
    if (known.isNot) return wanted.isNot === true && isWithin(wanted.patterns, known.patterns);
    if (!wanted.isNot) return isWithin(known.patterns, wanted.patterns);
    // A claim may be a list, which matches several patterns at once.
    if (known.key.startsWith("request.auth.")) return false;
    return known.patterns.every((a) => wanted.patterns.every((b) => areDisjoint(a, b)));
  });
}

const isWithin = (narrow: readonly string[], wide: readonly string[]): boolean =>
  narrow.every((one) => wide.some((other) => covers(other, one)));

function covers(wide: string, narrow: string): boolean {
  if (wide === narrow || wide === "*") return true;
  if (!narrow.includes("*")) return matchesPattern(wide, narrow);
  return isPrefix(wide) && isPrefix(narrow) && narrow.startsWith(wide.slice(0, -1));
}

const isPrefix = (pattern: string): boolean => pattern !== "*" && pattern.endsWith("*");

/** Of exact texts and prefixes, two overlap only if one covers the other. */
const areDisjoint = (a: string, b: string): boolean =>
  !a.startsWith("*") && !b.startsWith("*") && !covers(a, b) && !covers(b, a);

/** The `to` and `when` of a rule. */
export function clausesOf(set: RequestSet): Pick<AuthorizationRuleSpec, "to" | "when"> {
  const listed = (key: string, isNot: boolean): string[] | undefined =>
    filled(
      sorted(
        set
          .filter((one) => one.key === key && (one.isNot ?? false) === isNot)
          .flatMap(({ patterns }) => patterns),
      ),
    );
  const operation = filled({
    methods: listed(METHOD, false),
    notMethods: listed(METHOD, true),
    paths: listed(PATH, false),
    notPaths: listed(PATH, true),
  });
  const when = set
    .filter(({ key }) => key !== PATH && key !== METHOD)
    .map(({ key, patterns, isNot }) =>
      isNot ? { key, notValues: [...patterns] } : { key, values: [...patterns] },
    );
  return { to: operation && [{ operation }], when: filled(when) };
}
