// Merges DestinationRules and finds the one that applies to a client and a service.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/
import type {
  DestinationRuleSpec,
  TrafficPolicySpec,
} from "#agent/api/networking/destination-rule.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { DestinationRule } from "#agent/policy/compile/inputs/sources.ts";
import { COMPARISON_WORK, type WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { isExportedTo, namespaceOf } from "#agent/policy/match/exported.ts";
import { type HostResolver, wildcardMatches } from "#agent/policy/match/hosts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";

export type Subset = NonNullable<DestinationRuleSpec["subsets"]>[number];

/**
 * All rules of one namespace for one host, merged as in Istio: subsets are combined, and the first
 * traffic policy wins.
 */
export interface MergedRule {
  readonly namespace: string;
  readonly host: string;
  readonly titles: readonly string[];
  readonly exportTo: readonly string[] | undefined;
  /** Selects the clients in its namespace that it applies to. Undefined: all. */
  readonly selector: Labels | undefined;
  readonly policy: TrafficPolicySpec | undefined;
  readonly subsets: readonly Subset[];
}

interface NamespaceRules {
  /** A host has several rules if they are exported differently. */
  readonly exact: Map<string, readonly MergedRule[]>;
  /** Longest pattern first. */
  readonly wildcards: MergedRule[];
}

interface Workload {
  readonly name: string;
  readonly namespace: string;
  readonly labels: Labels;
}

type ServiceName = { readonly host: string; readonly namespace: string };

export class DestinationRules {
  readonly #byNamespace = new Map<string, NamespaceRules>();
  readonly #rootNamespace: string;
  readonly #work: WorkMeter | undefined;
  /** Rules that are not visible to every namespace. */
  readonly #limited: MergedRule[] = [];
  /** Workloads of this host. */
  readonly #workloads: readonly Workload[];

  constructor(
    rules: readonly DestinationRule[],
    hosts: HostResolver,
    rootNamespace: string,
    workloads: readonly Workload[],
    problems: ProblemList,
  ) {
    this.#workloads = workloads;
    this.#work = problems.work;
    this.#rootNamespace = rootNamespace;
    for (const rule of rules) this.#add(rule, hosts, problems);
    for (const { exact, wildcards } of this.#byNamespace.values()) {
      wildcards.sort((a, b) => b.host.length - a.host.length);
      const all = [...[...exact.values()].flat(), ...wildcards];
      this.#limited.push(
        ...all.filter((rule) => rule.selector === undefined && !isVisible(rule, "")),
      );
    }
  }

  /**
   * The client key of a workload, as namespaceOf() parses it: `NAMESPACE/NAME` if a rule selects
   * the workload, otherwise its namespace.
   */
  clientOf(workload: Workload): string {
    const { namespace, name } = workload;
    return this.#allIn(namespace).some((rule) => selects(rule, workload))
      ? `${namespace}/${name}`
      : namespace;
  }

  #allIn(namespace: string): readonly MergedRule[] {
    const { exact, wildcards = [] } = this.#byNamespace.get(namespace) ?? {};
    return [...(exact?.values() ?? []), wildcards].flat();
  }

  /**
   * Precedence: a rule that selects the client, then the rules of the client's namespace, the
   * service's namespace and the root namespace.
   */
  find(client: string, service: ServiceName): MergedRule | undefined {
    if (this.#byNamespace.size === 0) return undefined;
    const clientNamespace = namespaceOf(client);
    const workload =
      client === clientNamespace
        ? undefined
        : this.#workloads.find(({ namespace, name }) => `${namespace}/${name}` === client);
    const selecting =
      workload && this.#in(clientNamespace, service.host, (rule) => selects(rule, workload));
    if (selecting !== undefined) return selecting;
    const by = (namespace: string): MergedRule | undefined =>
      this.#in(namespace, service.host, (rule) => isFor(rule, clientNamespace));
    const own = clientNamespace === this.#rootNamespace ? undefined : by(clientNamespace);
    return own ?? by(service.namespace) ?? by(this.#rootNamespace);
  }

  /** True if clients in this namespace may get different rules from other clients. */
  overridesFor(clientNamespace: string, services: readonly ServiceName[]): boolean {
    if (this.#limited.some((rule) => isVisible(rule, clientNamespace))) return true;
    if (clientNamespace === this.#rootNamespace || !this.#byNamespace.has(clientNamespace))
      return false;
    return services.some(
      ({ host, namespace }) =>
        namespace !== clientNamespace &&
        this.#in(clientNamespace, host, (rule) => isFor(rule, clientNamespace)) !== undefined,
    );
  }

  /** Explains why no rule gives the client that subset, as the end of a sentence. */
  missingSubsetReason(subset: string, client: string, service: ServiceName): string {
    const namespace = namespaceOf(client);
    const { host } = service;
    if (this.find(client, service)?.namespace === namespace && namespace !== service.namespace)
      return `which no DestinationRule for ${host} declares for clients in ${namespace}, which has a rule of its own`;
    const has = ({ subsets }: MergedRule): boolean => subsets.some(({ name }) => name === subset);
    const others = [...this.#byNamespace.keys()].filter((one) => this.#in(one, host, has));
    if (others.length === 0) return `which no DestinationRule for ${host} declares`;
    const advice = others.includes(service.namespace)
      ? "widen its exportTo"
      : `write one in ${service.namespace} for all clients`;
    return `which DestinationRules for ${host} declare only for clients in ${others.join(", ")}: ${advice}`;
  }

  #in(
    namespace: string,
    host: string,
    matches: (rule: MergedRule) => boolean,
  ): MergedRule | undefined {
    const rules = this.#byNamespace.get(namespace);
    const count = (rules?.exact.get(host)?.length ?? 0) + (rules?.wildcards.length ?? 0);
    this.#work?.spend(count * COMPARISON_WORK);
    return (
      rules?.exact.get(host)?.find(matches) ??
      rules?.wildcards.find((rule) => matches(rule) && wildcardMatches(rule.host, host))
    );
  }

  #add(
    { namespace, title, spec }: DestinationRule,
    hosts: HostResolver,
    problems: ProblemList,
  ): void {
    let rules = this.#byNamespace.get(namespace);
    if (rules === undefined) {
      rules = { exact: new Map(), wildcards: [] };
      this.#byNamespace.set(namespace, rules);
    }
    const host = hosts.resolve(spec.host, namespace);
    const isWildcard = host.startsWith("*");
    if (!isWildcard && hosts.find(spec.host, namespace) === undefined)
      problems.warn(title, "spec.host", `means ${host}, and there is no such service`);
    const there = isWildcard ? rules.wildcards : [...(rules.exact.get(host) ?? [])];
    this.#work?.spend(there.length * COMPARISON_WORK);
    const { exportTo, workloadSelector } = spec;
    const selector = workloadSelector && (workloadSelector.matchLabels ?? {});
    const at = there.findIndex(
      (one) =>
        one.host === host && isAlike(one.exportTo, exportTo) && isSame(one.selector, selector),
    );
    const before = there[at];
    const { trafficPolicy: policy, subsets = [] } = spec;
    const merged =
      before === undefined
        ? { namespace, host, titles: [title], exportTo, selector, policy, subsets }
        : merge(before, { title, spec }, problems);
    if (at < 0) there.push(merged);
    else there[at] = merged;
    if (!isWildcard) rules.exact.set(host, there);
  }
}

/** A rule is always visible in its own namespace, as in Istio. */
const isVisible = ({ namespace, exportTo }: MergedRule, client: string): boolean =>
  client === namespace || isExportedTo(client, namespace, exportTo);

const isFor = (rule: MergedRule, client: string): boolean =>
  rule.selector === undefined && isVisible(rule, client);

const selects = ({ namespace, selector }: MergedRule, workload: Workload): boolean =>
  selector !== undefined &&
  namespace === workload.namespace &&
  labelsMatch(selector, workload.labels);

const isSame = (a: Labels | undefined, b: Labels | undefined): boolean =>
  a === undefined || b === undefined ? a === b : labelsMatch(a, b) && labelsMatch(b, a);

const isAlike = (a: readonly string[] = ["*"], b: readonly string[] = ["*"]): boolean =>
  [...a].sort().join() === [...b].sort().join();

function merge(
  before: MergedRule,
  { title, spec }: { title: string; spec: DestinationRuleSpec },
  problems: ProblemList,
): MergedRule {
  const first = before.titles[0] ?? "";
  if (before.policy !== undefined && spec.trafficPolicy !== undefined)
    problems.warn(title, "spec.trafficPolicy", `is ignored: ${first} has one for the same host`);
  const added = (spec.subsets ?? []).filter((subset, i) => {
    const isNew = !before.subsets.some((known) => known.name === subset.name);
    if (!isNew)
      problems.warn(title, `spec.subsets[${i}]`, `is ignored: ${first} has a subset of that name`);
    return isNew;
  });
  return {
    ...before,
    titles: [...before.titles, title],
    policy: before.policy ?? spec.trafficPolicy,
    subsets: [...before.subsets, ...added],
  };
}
