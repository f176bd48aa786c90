// Decides whether ALLOW rules admit more after a change. Pure. A rule may name one more client, or give
// a named client one more value of a condition. Any other new request counts as a loss of protection.

import { addTo } from "#agent/base/add-to.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import {
  type Clause,
  contains,
  findUncovered,
  isOperation,
  MATCH_WORK,
  type RequestSet,
} from "./request-sets.ts";

/** The attributes whose exact values name clients. */
const NAMING = /^(?:principals|requestPrincipals|request\.auth\.claims\[(?:sub|email|groups)\])$/;

const PARTNER = "spiffe://";

/** Writes only the principals of partners with a scheme, because they name no account of the mesh. */
export function withPartnersMarked(set: RequestSet, partners: readonly string[]): RequestSet {
  const isOfPartner = (pattern: string): boolean => partners.includes(pattern.split("/")[0] ?? "");
  return set.map((clause) => {
    const { attribute, patterns } = clause;
    if (attribute === "trustDomains" && patterns.every(isOfPartner))
      return {
        ...clause,
        attribute: "principals",
        patterns: patterns.map((one) => `${PARTNER}${one}/*`),
      };
    if (attribute !== "principals") return clause;
    const bare = patterns.map((one) => one.replace(PARTNER, ""));
    return { ...clause, patterns: bare.map((one) => (isOfPartner(one) ? PARTNER + one : one)) };
  });
}

/** An account has the same name in each spelling of the mesh's trust domain. */
const nameOf = (pattern: string): string => pattern.replace(/^[^/]*(?=\/ns\/[^/]+\/sa\/)/, "");
const isName = (pattern: string): boolean => !nameOf(pattern).includes("*");
const namesClients = ({ attribute, patterns, isNegated }: Clause): boolean =>
  !isNegated && NAMING.test(attribute) && patterns.every(isName);

export const WITH_IDENTITY: Clause = { attribute: "principals", patterns: ["*"], isNegated: false };
export const isIdentity = ({ attribute }: Clause): boolean =>
  ["principals", "namespaces", "trustDomains"].includes(attribute);

/** The part of the sets that clients without an identity can match. */
export const withoutIdentity = (sets: readonly RequestSet[]): RequestSet[] =>
  sets
    .filter((set) => set.every((clause) => clause.isNegated || !isIdentity(clause)))
    .map((set) => set.filter((clause) => !isIdentity(clause)));

/** The patterns that name a namespace, a partner, or a network smaller than all addresses. */
const NAMES_SOME: { readonly [attribute: string]: RegExp | undefined } = {
  principals: /^[^*]+$|^spiffe:|\/ns\/[^/*]+\//,
  namespaces: /^[^*]+$/,
  ipBlocks: /(?<!\/0)$/,
};

/** True unless the rule names its clients, their namespace or their addresses, or admits only plaintext. */
export const admitsAllMembers = (set: RequestSet): boolean =>
  !set.some(
    (clause) =>
      namesClients(clause) ||
      (clause.isNegated
        ? isIdentity(clause) && clause.patterns.includes("*")
        : clause.patterns.every((pattern) => NAMES_SOME[clause.attribute]?.test(pattern))),
  );

/** Returns newly admitted requests that count as a loss, or undefined. `denied` are rejected anyway. */
export function findWider(
  had: readonly RequestSet[],
  has: readonly RequestSet[],
  denied: readonly RequestSet[],
  work: WorkMeter,
): RequestSet | undefined {
  const known = [...had, ...denied];
  const conditionsByName = new Map<string, RequestSet[]>();
  for (const set of had) {
    const { names, conditions } = split(set, work);
    for (const name of names) addTo(conditionsByName, name, conditions);
  }
  const unchanged = new Set(had.map((set) => JSON.stringify(set)));
  return has
    .values()
    .filter((set) => !unchanged.has(JSON.stringify(set)))
    .flatMap((set) => (findUncovered([withImplied(set)], known, work) === undefined ? [] : [set]))
    .find((set) => {
      const { names, conditions } = split(set, work);
      const isWider = (name: string) =>
        dropsCondition(conditionsByName.get(name) ?? [], conditions, work);
      return names.length === 0 || names.some(isWider);
    });
}

/** Only a client with an identity has a namespace or a trust domain. */
const withImplied = (set: RequestSet): RequestSet =>
  set.some((clause) => isIdentity(clause) && !clause.isNegated) ? [...set, WITH_IDENTITY] : set;

function split(set: RequestSet, work: WorkMeter) {
  for (const { patterns } of set) work.spend(patterns.length * MATCH_WORK);
  const naming = set.find(namesClients);
  const names = naming?.patterns.map((pattern) => `${naming.attribute} ${nameOf(pattern)}`) ?? [];
  return { names, conditions: set.filter((clause) => clause !== naming) };
}

/** `earlier` has the conditions of each rule that named the client before. */
function dropsCondition(earlier: readonly RequestSet[], now: RequestSet, work: WorkMeter): boolean {
  if (earlier.length === 0 || findUncovered([now], earlier, work) === undefined) return false;
  const looser = earlier.filter((old) => !old.every((clause) => isKept(clause, now, work)));
  return (
    looser.length === earlier.length ||
    looser.some((old) => findUncovered([old], [now], work) === undefined)
  );
}

/** True if `now` has the condition too, at most with further values beside the old ones. */
function isKept(old: Clause, now: RequestSet, work: WorkMeter): boolean {
  if (findUncovered([now], [[old]], work) === undefined) return true;
  const { attribute } = old;
  const isFurther = (pattern: string): boolean => {
    work.spend(old.patterns.length * MATCH_WORK);
    if (old.patterns.includes(pattern)) return true;
    const isWildcard = !isOperation(old) && !isName(pattern);
    return !isWildcard && !old.patterns.some((own) => contains(pattern, own, attribute));
  };
  return now.some(
    (own) =>
      own.attribute === attribute &&
      !own.isNegated &&
      !old.isNegated &&
      own.patterns.every(isFurther),
  );
}

/** Adds to the old DENY rules' exceptions the clients that the new ones exempt by name. */
export function withNewExemptions(had: readonly RequestSet[], has: readonly RequestSet[]) {
  const isExemption = ({ attribute, isNegated }: Clause) => isNegated && NAMING.test(attribute);
  const exempted = Map.groupBy(has.flat().filter(isExemption), ({ attribute }) => attribute);
  const withNames = (clause: Clause): Clause => {
    const names = exempted.get(clause.attribute)?.flatMap(({ patterns }) => patterns) ?? [];
    return { ...clause, patterns: [...new Set([...clause.patterns, ...names.filter(isName)])] };
  };
  const unchanged = new Set(has.map((set) => JSON.stringify(set)));
  return had
    .filter((set) => !unchanged.has(JSON.stringify(set)))
    .map((set) => set.map((clause) => (isExemption(clause) ? withNames(clause) : clause)));
}
