// Warns where a policy with `targetRefs` also applies to another service on the app's port.
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { type PolicyTarget, policyScopeOf } from "./policy-targets.ts";

export function warnAboutSharedPorts(
  workload: PolicyTarget,
  sources: Sources,
  problems: ProblemList,
): void {
  const { backs = [], namespace } = workload;
  if (backs.length < 2) return;
  const { AuthorizationPolicy, RequestAuthentication, OIDCAuthentication } = sources;
  for (const policy of [...AuthorizationPolicy, ...RequestAuthentication, ...OIDCAuthentication]) {
    const { ports = [], services = [] } = policyScopeOf(policy, workload, namespace) ?? {};
    for (const other of backs) {
      const shared = other.ports.find((port) => ports.includes(port));
      if (shared === undefined || other.hosts.some((host) => services.includes(host))) continue;
      problems.warn(
        policy.title,
        "spec.targetRefs",
        `also cover ${other.kind} ${other.name}, which leads to the same app at port ${shared}: name it too, or give it another port`,
      );
    }
  }
}
