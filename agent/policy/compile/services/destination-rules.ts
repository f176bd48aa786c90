// Merges DestinationRules and finds the one that applies to a client and a service.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/
import type {
  DestinationRuleSpec,
  TrafficPolicySpec,
} from "#agent/api/networking/destination-rule.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { DestinationRule } from "#agent/policy/compile/inputs/sources.ts";
import { COMPARISON_WORK } from "#agent/policy/compile/inputs/work-meter.ts";
import {
  isExportedTo,
  isExportedWherever,
  isPublic,
  namespaceOf,
} from "#agent/policy/match/exported.ts";
import { coversHost, type HostResolver, mostSpecificFirst } from "#agent/policy/match/hosts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { Clients } from "./clients.ts";

export type Subset = NonNullable<DestinationRuleSpec["subsets"]>[number];

/**
 * Rules of one namespace for one host, merged as in Istio: subsets are combined, and the first
 * traffic policy wins.
 */
export interface MergedRule {
  readonly namespace: string;
  readonly titles: readonly string[];
  readonly policy: TrafficPolicySpec | undefined;
  readonly subsets: readonly Subset[];
}

/** Each list of rules has the oldest first. */
interface NamespaceRules {
  readonly exact: ReadonlyMap<string, readonly DestinationRule[]>;
  /** Most specific pattern first. */
  readonly wildcards: readonly (readonly [pattern: string, rules: readonly DestinationRule[]])[];
}

interface RulesDeps {
  readonly hosts: HostResolver;
  readonly rootNamespace: string;
  readonly clients: Pick<Clients, "labelsOf">;
  readonly problems: ProblemList;
}

type ServiceName = { readonly host: string; readonly namespace: string };
type RuleFilter = (rule: DestinationRule) => boolean;

export class DestinationRules {
  readonly #deps: RulesDeps;
  readonly #byNamespace = new Map<string, NamespaceRules>();
  /** Rules that are not visible to every namespace. */
  readonly #limited: readonly DestinationRule[];
  /** By their titles. Clients with the same rules get the same object, and so share clusters. */
  readonly #merged = new Map<string, MergedRule>();

  /** `rules` must have the oldest first. */
  constructor(rules: readonly DestinationRule[], deps: RulesDeps) {
    this.#deps = deps;
    this.#limited = rules.filter(({ spec }) => !isPublic(spec.exportTo));
    for (const [namespace, own] of Map.groupBy(rules, (rule) => rule.namespace))
      this.#byNamespace.set(namespace, indexByHost(own, deps));
  }

  /**
   * Searches the client's namespace, the service's and the root namespace, and each for the most
   * specific host. A rule that does not apply to the client has no effect on the result.
   */
  find(client: string, { host, namespace }: ServiceName): MergedRule | undefined {
    if (this.#byNamespace.size === 0) return undefined;
    const { rootNamespace } = this.#deps;
    const own = namespaceOf(client);
    const applies = this.#appliesTo(client);
    // The root namespace's shared rules are defaults, also for its own clients.
    const rules =
      this.#in(own, host, (rule) => applies(rule) && (own !== rootNamespace || isPrivate(rule))) ??
      this.#in(namespace, host, applies) ??
      this.#in(rootNamespace, host, applies);
    if (rules === undefined) return undefined;
    const { problems } = this.#deps;
    const merging = withSelector(rules) ?? newestGroup(rules, problems);
    const key = merging.map(({ title }) => title).join();
    return this.#merged.getOrInsertComputed(key, () => merge(merging, problems));
  }

  /** True if clients in this namespace may get different rules from other clients. */
  overridesFor(clientNamespace: string, services: readonly ServiceName[]): boolean {
    const applies = this.#appliesTo(clientNamespace);
    if (this.#limited.some(applies)) return true;
    if (clientNamespace === this.#deps.rootNamespace || !this.#byNamespace.has(clientNamespace))
      return false;
    return services.some(
      ({ host, namespace }) =>
        namespace !== clientNamespace && this.#in(clientNamespace, host, applies) !== undefined,
    );
  }

  /** Explains why no rule gives the client that subset, as the end of a sentence. */
  missingSubsetReason(subset: string, client: string, service: ServiceName): string {
    const namespace = namespaceOf(client);
    const { host } = service;
    const used = this.find(client, service);
    const has: RuleFilter = ({ spec }) =>
      spec.subsets?.some(({ name }) => name === subset) === true;
    const applies = this.#appliesTo(client);
    const [unused] =
      this.#in(used?.namespace ?? "", host, (rule) => has(rule) && applies(rule)) ?? [];
    if (unused !== undefined)
      return `which ${unused.title} declares, but ${used?.titles[0]} takes precedence: add the subset there`;
    if (used?.namespace === namespace && namespace !== service.namespace)
      return `which no DestinationRule for ${host} declares for clients in ${namespace}, which has a rule of its own`;
    const others = [...this.#byNamespace.keys()].filter((other) => this.#in(other, host, has));
    if (others.length === 0) return `which no DestinationRule for ${host} declares`;
    const advice = others.includes(service.namespace)
      ? "widen its exportTo"
      : `write one in ${service.namespace} for all clients`;
    return `which DestinationRules for ${host} declare only for clients in ${others.join(", ")}: ${advice}`;
  }

  #appliesTo(client: string): RuleFilter {
    const labels = this.#deps.clients.labelsOf(client);
    return (rule) => {
      const selector = selectorOf(rule);
      if (selector === undefined) return isExportedTo(client, rule.namespace, rule.spec.exportTo);
      const isLocal = rule.namespace === namespaceOf(client);
      return isLocal && labels !== undefined && labelsMatch(selector, labels);
    };
  }

  /** The matching rules for the most specific host that has any. */
  #in(namespace: string, host: string, matches: RuleFilter): DestinationRule[] | undefined {
    const index = this.#byNamespace.get(namespace);
    if (index === undefined) return undefined;
    const { work } = this.#deps.problems;
    const hasMatch = (rules: readonly DestinationRule[] = []): boolean => {
      work?.spendOnExports(rules);
      return rules.some(matches);
    };
    work?.spend(index.wildcards.length * COMPARISON_WORK);
    const exact = index.exact.get(host);
    const found = hasMatch(exact)
      ? exact
      : index.wildcards.find(
          ([pattern, rules]) => coversHost(pattern, host) && hasMatch(rules),
        )?.[1];
    return found?.filter(matches);
  }
}

function indexByHost(
  rules: readonly DestinationRule[],
  { hosts, problems }: RulesDeps,
): NamespaceRules {
  const exact = new Map<string, DestinationRule[]>();
  const wildcards = new Map<string, DestinationRule[]>();
  for (const rule of rules) {
    const host = hosts.resolve(rule.spec.host, rule.namespace);
    const isWildcard = host.startsWith("*");
    if (!isWildcard && hosts.find(rule.spec.host, rule.namespace) === undefined)
      problems.warn(rule.title, "spec.host", `means ${host}, and there is no such service`);
    addTo(isWildcard ? wildcards : exact, host, rule);
  }
  return { exact, wildcards: [...wildcards].sort(([a], [b]) => mostSpecificFirst(a, b)) };
}

const selectorOf = ({ spec: { workloadSelector } }: DestinationRule): Labels | undefined =>
  workloadSelector && (workloadSelector.matchLabels ?? {});

const isPrivate = ({
  namespace,
  spec: { workloadSelector, exportTo = [] },
}: DestinationRule): boolean =>
  workloadSelector !== undefined ||
  (exportTo.length > 0 && exportTo.every((name) => name === "." || name === namespace));

/**
 * The rules with the oldest selector, then those without one whose `exportTo` has `.`. Undefined if
 * no rule has a selector.
 */
function withSelector(rules: readonly DestinationRule[]): DestinationRule[] | undefined {
  const oldest = rules.map(selectorOf).find((selector) => selector !== undefined);
  if (oldest === undefined) return undefined;
  const isSame = (selector: Labels | undefined): boolean =>
    selector !== undefined && labelsMatch(selector, oldest) && labelsMatch(oldest, selector);
  return [
    ...rules.filter((rule) => isSame(selectorOf(rule))),
    ...rules.filter(({ spec }) => !spec.workloadSelector && spec.exportTo?.includes(".")),
  ];
}

/**
 * A rule merges into the older ones if its `exportTo` repeats or extends the list of the first of
 * them. Otherwise it replaces them. Istio compares the lists as they are written.
 */
function newestGroup(rules: readonly DestinationRule[], problems: ProblemList): DestinationRule[] {
  let group = rules.slice(0, 1);
  for (const rule of rules.slice(1)) {
    const older = new Set(group[0]?.spec.exportTo);
    const newer = new Set(rule.spec.exportTo);
    if (older.size === 0 ? newer.size === 0 : newer.isSupersetOf(older)) {
      group.push(rule);
      continue;
    }
    for (const replaced of group) warnAboutReplaced(replaced, rule, problems);
    group = [rule];
  }
  return group;
}

function warnAboutReplaced(
  older: DestinationRule,
  newer: DestinationRule,
  problems: ProblemList,
): void {
  problems.work?.spendOnExports([older, newer]);
  if (isExportedWherever(newer, older))
    problems.warn(
      older.title,
      "spec",
      `is ignored: ${newer.title} is newer, or last by name, and has another \`exportTo\`; write the same in both to merge them`,
    );
}

function merge(rules: readonly DestinationRule[], problems: ProblemList): MergedRule {
  const warn = (
    rule: DestinationRule,
    path: string,
    winner: DestinationRule,
    has: string,
  ): void => {
    problems.work?.spendOnExports([rule, winner]);
    // Otherwise the field still applies to other clients.
    if (!selectorOf(rule) === !selectorOf(winner) && isExportedWherever(winner, rule))
      problems.warn(rule.title, path, `is ignored: ${winner.title} has ${has}`);
  };
  const [withPolicy, ...later] = rules.filter(({ spec }) => spec.trafficPolicy !== undefined);
  if (withPolicy !== undefined)
    for (const rule of later) warn(rule, "spec.trafficPolicy", withPolicy, "one for the same host");
  const subsets = new Map<string, { subset: Subset; rule: DestinationRule }>();
  for (const rule of rules)
    for (const [i, subset] of (rule.spec.subsets ?? []).entries()) {
      const known = subsets.get(subset.name);
      if (known === undefined) subsets.set(subset.name, { subset, rule });
      else warn(rule, `spec.subsets[${i}]`, known.rule, "a subset of that name");
    }
  return {
    namespace: rules[0]?.namespace ?? "",
    titles: rules.map(({ title }) => title),
    policy: withPolicy?.spec.trafficPolicy,
    subsets: [...subsets.values()].map(({ subset }) => subset),
  };
}
