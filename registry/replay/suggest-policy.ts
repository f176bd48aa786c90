// Suggests the least ALLOW policies for the recorded calls, and finds the rules that no call used.
// A call that the current policies deny never becomes part of a suggestion. ALLOW policies add up, so
// a rule is suggested only if the current ones allow every call that it matches.

import type { PolicySuggestion, UnusedRule } from "#agent/api/operator/policy-suggestion.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { mapInSlices } from "#agent/io/slices.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import {
  decideCase,
  evaluatePolicies,
  findUnknown,
  ruleTruth,
  scopeTruth,
} from "#agent/policy/authz/partial-call.ts";
import type { Truth } from "#agent/policy/authz/truth.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { indexer, type Lookup } from "#registry/model/incremental.ts";
import type { WorkloadFacts } from "#registry/model/mesh-index.ts";
import { isCallerGone } from "./gone-callers.ts";
import { allowedByRuleFor, LeastRules } from "./least-rules.ts";
import { alwaysFails } from "./outcome.ts";
import { afterExtAuthz, type CalledPort, inputOf } from "./replay-access.ts";
import type { ReplayInput } from "./replay-input.ts";
import { type ReplayDeps, ReplayRun, type Requester } from "./replay-run.ts";
import { replayedPart } from "./replayed-part.ts";

/** An empty name selects all. */
export interface SuggestionQuery extends Requester {
  readonly namespace: string;
  readonly workload: string;
}

const APP_LABELS = ["app", "app.kubernetes.io/name"];
const ACTIONS = ["allow", "deny"] as const;
const titleOf = (one: Pick<WorkloadFacts, "namespace" | "name">): string =>
  `${one.namespace}/${one.name}`;

/** Undefined: the query selects no workload. */
export async function suggestPolicies(
  mesh: Candidate,
  query: SuggestionQuery,
  deps: ReplayDeps,
): Promise<PolicySuggestion | undefined> {
  const all = [...mesh.publication.facts.workloads];
  const backends = backendsOf(query.workload, mesh);
  const isNamed = (workload: WorkloadFacts) =>
    (query.workload || workload.name) === workload.name || backends.has(titleOf(workload));
  const chosen = all.filter(
    (workload) =>
      (query.namespace || workload.namespace) === workload.namespace && isNamed(workload),
  );
  if (chosen.length === 0) return undefined;
  const least = new Map(chosen.map((one) => [titleOf(one), new LeastRules()]));
  const [run, usage, warnings] = [new ReplayRun(query, deps), new RuleUsage(), new Set<string>()];
  await run.eachHost(
    [...new Set(chosen.flatMap(({ hosts }) => [...hosts]))],
    async (name, groups) => {
      const host = await run.compile(mesh, name, replayedPart(mesh, name, groups, true));
      for (const one of host.snapshot.workloads)
        if (least.has(titleOf(one))) usage.declare(one.authorization);
      for (const group of groups) {
        const { connection } = group;
        const [called, rules] = [host.calledPort(connection), least.get(connection.workload)];
        if (called === undefined || rules === undefined || isCallerGone(group, mesh)) continue;
        // Its next connection may have an identity, which the record does not show.
        if (connection.isBypass) continue;
        const { authorization } = called.workload;
        await run.eachCall(group, ({ request = {} }) => {
          const input = inputOf(
            called,
            connection,
            authorization.extAuthz ? afterExtAuthz(request) : request,
          );
          usage.mark(authorization, input);
          if (
            allows(authorization, input) === false ||
            alwaysFails(host.access(connection, request))
          )
            return;
          const warning = addRule(rules, called, input);
          if (warning !== undefined) warnings.add(warning);
        });
      }
    },
  );
  const withLabel = byLabel(all);
  const policies = await mapInSlices(chosen, (workload) => {
    const rules = least.get(titleOf(workload))?.rules ?? [];
    const problem =
      rules.length === 0 ? "no allowed call was recorded" : selectorProblem(workload, withLabel);
    if (problem === undefined) {
      const app = appSelector(workload, withLabel);
      for (const service of app === undefined ? workload.services : [])
        warnings.add(
          `the policies for ${service} do not protect a later workload with other labels, such as a new version: add an ALLOW policy without rules that selects all its workloads`,
        );
      return policyOf({ ...workload, labels: app ?? workload.labels }, rules);
    }
    if (rules.length + workload.services.length > 0)
      warnings.add(`${titleOf(workload)} gets no policy, because ${problem}`);
    return [];
  });
  if (run.isRedacted)
    warnings.add("paths and addresses require the tap role, so the rules do not restrict them");
  return {
    policies: policies.flat(),
    unusedRules: usage.unused,
    overMs: run.overMs,
    warnings: [...run.gaps, ...warnings],
  };
}

/** The workloads behind the services with this name, `NAME.NAMESPACE` or host. */
function backendsOf(wanted: string, { catalog }: Candidate): ReadonlySet<string> {
  const endpoints = catalog.services
    .filter(({ name, host }) => name === wanted || host === wanted || host === `${wanted}.mesh`)
    .flatMap(({ host }) => catalog.endpoints.get(host) ?? []);
  return new Set(endpoints.map(({ namespace, workload }) => `${namespace}/${workload}`));
}

/** Returns a warning if the call gets no rule, or one without a path. */
function addRule(rules: LeastRules, called: CalledPort, call: ReplayInput): string | undefined {
  if (called.port.isDynamic)
    return `calls to the dynamic ports of ${call.connection.workload} are left out, because those ports change: add a rule without ports for ${call.caller.identity ?? "plaintext clients"}`;
  const input = allowedByRuleFor(called, call);
  const { connection, request } = input;
  const allowed = allows(called.workload.authorization, input);
  if (allowed !== true)
    return `calls to ${connection.workload} that depend on ${allowed || "other attributes"} are left out: keep the rules that allow them`;
  rules.add(connection, request?.recorded ?? {});
  return request !== undefined && request.recorded.path === undefined
    ? `a rule for ${connection.workload} allows every path, because the path or method of some calls is unknown`
    : undefined;
}

function allows({ allow }: Authorization, input: ReplayInput): Truth {
  const policies = { deny: [], allow: evaluatePolicies(allow, input, "allow"), extAuthz: [] };
  if (decideCase(policies, input, "worst").allowed) return true;
  return findUnknown(policies) ?? false;
}

/**
 * Only the app's label, which also selects later versions. Undefined if there is none, or if it
 * selects another workload, which would gain this one's clients.
 */
function appSelector(workload: WorkloadFacts, withLabel: Lookup<WorkloadFacts>) {
  return Object.entries(workload.labels)
    .filter(([name]) => APP_LABELS.includes(name))
    .map(([name, value]) => ({ [name]: value }))
    .find((labels) => selectorProblem(workload, withLabel, labels) === undefined);
}

const pairsOf = (labels: WorkloadFacts["labels"]) =>
  Object.entries(labels).map((pair) => pair.join("="));
const byLabel = indexer(({ labels }: WorkloadFacts) => pairsOf(labels));

function selectorProblem(
  workload: WorkloadFacts,
  withLabel: Lookup<WorkloadFacts>,
  labels = workload.labels,
): string | undefined {
  const { namespace } = workload;
  const [rarest] = pairsOf(labels)
    .map(withLabel)
    .sort((a, b) => a.length - b.length);
  if (rarest === undefined) return "it has no labels to select: add one";
  const other = rarest.find(
    (one) =>
      one !== workload &&
      (one.namespace === namespace || namespace === ROOT_NAMESPACE) &&
      labelsMatch(labels, one.labels),
  );
  return other && `its labels also select ${titleOf(other)}: add a label that differs`;
}

const policyOf = (
  { name, namespace, labels }: WorkloadFacts,
  rules: object[],
): ResourceDocument => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: `${name}-recorded`, namespace },
  spec: { selector: { matchLabels: labels }, action: "ALLOW", rules },
});

class RuleUsage {
  /** Both by policy and index. */
  readonly #rules = new Map<string, UnusedRule>();
  readonly #used = new Set<string>();

  declare(authorization: Authorization): void {
    for (const action of ACTIONS)
      for (const { policy, rules } of authorization[action])
        for (const rule of rules.keys())
          this.#rules.set(`${policy} ${rule}`, { policy, action, rule });
  }

  /** Marks every rule that may match the call. */
  mark(authorization: Authorization, input: ReplayInput): void {
    for (const action of ACTIONS)
      for (const one of authorization[action].filter((it) => scopeTruth(it, input) !== false))
        one.rules.forEach((rule, i) => {
          if (ruleTruth(rule, input, action) !== false) this.#used.add(`${one.policy} ${i}`);
        });
  }

  get unused(): UnusedRule[] {
    return [...this.#rules].flatMap(([key, rule]) => (this.#used.has(key) ? [] : rule));
  }
}
