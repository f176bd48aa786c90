// Suggests the least ALLOW policies for the recorded calls, and finds the rules that no call used.
// A call that the current policies deny never becomes part of a suggestion.
import type { PolicySuggestion, UnusedRule } from "../../agent/api/operator/policy-suggestion.ts";
import { ROOT_NAMESPACE } from "../../agent/api/schema/constants.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { Authorization } from "../../agent/policy/authorization-rules.ts";
import { labelsMatch } from "../../agent/policy/match/labels.ts";
import type { Candidate } from "../changes/compile-hosts.ts";
import type { WorkloadFacts } from "../model/mesh-index.ts";
import { and, some, type Truth } from "./known-call.ts";
import { LeastRules } from "./least-rules.ts";
import { alwaysFails } from "./outcome.ts";
import { afterExtAuthz, appliesTo, inputOf } from "./replay-access.ts";
import { type ReplayDeps, ReplayRun, type Requester } from "./replay-run.ts";
import { type ReplayInput, ruleTruth } from "./rule-truth.ts";

/** An empty name selects all. */
export interface SuggestionQuery extends Requester {
  readonly namespace: string;
  readonly workload: string;
}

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
  const chosen = all.filter(
    ({ namespace, name }) =>
      (query.namespace || namespace) === namespace && (query.workload || name) === name,
  );
  if (chosen.length === 0) return undefined;
  const least = new Map(chosen.map((one) => [titleOf(one), new LeastRules()]));
  const [run, usage, warnings] = [new ReplayRun(query, deps), new RuleUsage(), new Set<string>()];
  await run.eachHost(
    [...new Set(chosen.flatMap(({ hosts }) => [...hosts]))],
    async (name, groups) => {
      const host = await run.compile(mesh, name, groups);
      for (const one of host.snapshot.workloads)
        if (least.has(titleOf(one))) usage.declare(one.authorization);
      for (const group of groups) {
        const { connection } = group;
        const [called, rules] = [host.calledPort(connection), least.get(connection.workload)];
        if (called === undefined || rules === undefined) continue;
        const { authorization } = called.workload;
        await run.eachCall(group, ({ request = {} }) => {
          const input = inputOf(
            called,
            connection,
            authorization.extAuthz ? afterExtAuthz(request) : request,
          );
          const allowed = usage.match(authorization, input);
          if (allowed === false || alwaysFails(host.access(connection, request))) return;
          if (allowed === true) rules.add(connection, input.request?.recorded ?? {});
          else
            warnings.add(
              `calls to ${connection.workload} that depend on ${allowed} are left out: keep the rules that allow them`,
            );
        });
      }
    },
  );
  const policies = chosen.flatMap((workload) => {
    const rules = least.get(titleOf(workload))?.rules ?? [];
    const problem =
      rules.length === 0 ? "no allowed call was recorded" : selectorProblem(workload, all);
    if (problem === undefined) return policyOf(workload, rules);
    if (rules.length + workload.services.length > 0)
      warnings.add(`${titleOf(workload)} gets no policy, because ${problem}`);
    return [];
  });
  if (run.isRedacted)
    warnings.add("paths and addresses require the tap role, so the rules do not restrict them");
  return {
    policies,
    unusedRules: usage.unused,
    overMs: run.overMs,
    warnings: [...run.gaps, ...warnings],
  };
}

function selectorProblem(
  workload: WorkloadFacts,
  all: readonly WorkloadFacts[],
): string | undefined {
  const { namespace, labels } = workload;
  if (Object.keys(labels).length === 0) return "it has no labels to select: add one";
  const other = all.find(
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

  /** Marks every rule that may match the call. Returns whether the ALLOW policies admit it. */
  match(authorization: Authorization, input: ReplayInput): Truth {
    const [allows = []] = ACTIONS.map((action) =>
      authorization[action]
        .filter((one) => appliesTo(one, input) !== false)
        .map((one) =>
          one.rules.map((rule, i) => {
            const truth = and(appliesTo(one, input), ruleTruth(rule, input, action));
            if (truth !== false) this.#used.add(`${one.policy} ${i}`);
            return truth;
          }),
        ),
    );
    return allows.length === 0 || some(allows.flat(), (truth) => truth);
  }

  get unused(): UnusedRule[] {
    return [...this.#rules].flatMap(([key, rule]) => (this.#used.has(key) ? [] : rule));
  }
}
