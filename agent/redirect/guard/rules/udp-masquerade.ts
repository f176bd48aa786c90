// Keeps masqueraded datagrams from leaving with the number of a declared UDP port, which NAT would
// preserve. Members would send their replies through the mesh, to the workload.
//
// Conntrack translates a source only once, so the port must be chosen before the host's own rule
// runs. The rules therefore learn between which interfaces the host masquerades.
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

export const MASQUERADED_SET =
  "set masqueraded { type nf_proto . ifname . ifname; size 4096; flags dynamic,timeout; timeout 1d; }";
const PATH = "meta nfproto . iifname . oifname";
/** Postrouting has the incoming interface from Linux 5.5 on. Before, no packet matches. */
const FORWARDED = "meta iif != 0";
const FROM_DECLARED = "udp sport @unpublished_udp_ports";

export function masqueradeChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  if (!guard.hasUdp || !guard.hasBridges) return [];
  const why = "source is a declared port";
  const isNew = "ct status & (snat | dnat | confirmed)";
  return [
    {
      name: "before_snat",
      hook: "type nat hook postrouting priority 99; policy accept;",
      rules: [rule(`${FROM_DECLARED} ${isNew} == 0 ${PATH} @masqueraded masquerade random`, why)],
    },
    {
      name: "masqueraded",
      hook: "",
      rules: [
        rule(`update @masqueraded { ${PATH} }`, ""),
        // Nothing was known about this path. The drop also discards the conntrack entry.
        rule(`${FROM_DECLARED} fib saddr type local drop`, why),
      ],
    },
    {
      name: "after_snat",
      hook: "type filter hook postrouting priority 101; policy accept;",
      rules: [rule(`${FORWARDED} ${isNew} == snat goto masqueraded`, "")],
    },
  ];
}
