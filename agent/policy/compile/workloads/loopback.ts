// The mTLS mode of an app that listens only on loopback. No other host could reach it before the
// mesh did, and such apps often have no authentication.
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import { type InboundPort, mtlsOf } from "#agent/policy/local-workload.ts";

/** With `address: loopback`, a port is STRICT unless `portLevelMtls` names it. */
export function declaredPortMtls(
  { namespace, labels, title, spec }: Rule<WorkloadSpec>,
  port: number,
  deps: { readonly peerAuthentications: PeerAuthentications; readonly problems: ProblemList },
): Pick<InboundPort, "mtls" | "mtlsBy"> {
  const effective = deps.peerAuthentications.resolve(namespace, labels, port);
  const isNamed = effective?.by.path.startsWith("spec.portLevelMtls");
  if (spec.address !== "loopback" || isNamed || effective?.mode === "strict")
    return mtlsOf(effective);
  if (effective?.mode === "disable")
    deps.problems.warn(
      title,
      "spec.address",
      `is loopback, so port ${port} rejects the plaintext that PeerAuthentication ${effective.by.policy} makes clients send: give it a mode in \`portLevelMtls\``,
    );
  return { mtls: "strict" };
}
