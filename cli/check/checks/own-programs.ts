// Checks whether policies deny local programs that belong to no Workload, such as health checks to
// 127.0.0.1. They get the host's identity, and policies apply to them too, because a host has many
// users.

import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { isAllowed } from "#agent/policy/authz/authorize.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { agentOf, type Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok } = findingsFor("workloads");
const SPIFFE = "spiffe://";

export function checkOwnPrograms(facts: Facts): readonly Finding[] {
  const snapshot = agentOf(facts)?.snapshot;
  return (snapshot?.workloads ?? []).flatMap((workload) =>
    deniesHost(workload, snapshot?.host.identity ?? "")
      ? [refused(workload, snapshot?.host.identity ?? "")]
      : [],
  );
}

/** True if the workload has ALLOW policies and none of their rules admits the host. */
function deniesHost({ ports, authorization: { allow } }: LocalWorkload, identity: string): boolean {
  const caller = { identity, address: "127.0.0.1" };
  const query: AuthzInput = { caller, destination: { port: 0, address: "" }, request: undefined };
  const bySource = allow.map(({ policy, rules }) => ({
    policy,
    rules: rules.map(({ from }) => ({ from, to: [], when: [] })),
  }));
  return ports.length > 0 && !isAllowed({ deny: [], allow: bySource }, query);
}

function refused(
  { name, namespace, ports, authorization: { allow } }: LocalWorkload,
  identity: string,
): Finding {
  const title = `${namespace}/${name}`;
  const policy = allow.find((one) => one.policy.startsWith(`${namespace}/`)) ?? allow[0];
  const rule = {
    from: [{ source: { principals: [identity.slice(SPIFFE.length)] } }],
    to: [{ operation: { ports: ports.map(({ appPort }) => `${appPort}`) } }],
  };
  return {
    ...ok(
      "own-programs",
      `${title} denies this host's programs that no Workload selects, including health checks to 127.0.0.1`,
    ),
    hint: `to admit them, and with them every user of this host, add to spec.rules of AuthorizationPolicy ${policy?.policy}: ${JSON.stringify(rule)}`,
  };
}
