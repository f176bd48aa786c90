// Finds the Rollouts whose weight has no effect, because one version has no ready endpoint. It runs
// the agents' compiler on the Rollouts' services, so that reports agree with the routes.
import { titleOf } from "#agent/api/resource.ts";
import type { Compiled } from "#agent/policy/compile/compile.ts";
import { type Candidate, dryCompileHost, hostsToCompile } from "#registry/changes/compile-hosts.ts";
import { ROUTING_KINDS } from "#registry/changes/dry-compile-slice.ts";
import { serviceScopeKeys } from "#registry/changes/host-classes.ts";
import { isParent, labelOf, mentions, referencedNames } from "#registry/changes/rule-references.ts";

const cache = new WeakMap<Candidate, Compiled["forcedWeights"]>();

/** Compiles once for each version, and only until each Rollout was found on a host. */
export function forcedWeightsOf(current: Candidate): Compiled["forcedWeights"] {
  const known = cache.get(current);
  if (known !== undefined) return known;
  const { state, catalog, publication } = current;
  const rollouts = publication.resources.filter(({ kind }) => kind === "Rollout");
  const names = new Set(rollouts.flatMap((rollout) => [...referencedNames(rollout)]));
  const services = catalog.services.filter(({ host }) => names.has(labelOf(host)));
  names.add("*"); // A wildcard rule can declare the subsets.
  const scopeOf = serviceScopeKeys(publication);
  const hosts = new Map(hostsToCompile(state, rollouts).map((host) => [scopeOf(host), host]));
  const weights = new Map<string, number | undefined>();
  for (const host of hosts.values()) {
    if (rollouts.every((rollout) => weights.has(titleOf(rollout)))) break;
    const resources = publication
      .documentsFor(host)
      .filter((one) => !ROUTING_KINDS.has(one.kind) || isParent(one) || mentions(one, names));
    const { forcedWeights } = dryCompileHost(current, host, { resources, services });
    for (const [title, weight] of forcedWeights) weights.set(title, weights.get(title) ?? weight);
  }
  cache.set(current, weights);
  return weights;
}
