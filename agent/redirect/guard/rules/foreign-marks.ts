// Limits the sysctls of agent/os/host/fwmark-accept.ts to the mesh's own marks. A reply would otherwise
// inherit the mark that another program gave to the request, and follow that mark's routing rule.
import { MESH_MARK } from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** The kernel checks IPsec policies after this hook, and needs the mark for that. */
const CLEAR = `meta mark & ${hex(MESH_MARK)} != ${hex(MESH_MARK)} meta ipsec missing meta mark set 0`;

/** Datagrams keep their marks, because no socket inherits one, and tunnels read them. */
export function foreignMarkChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  if (guard.keepsForeignMarks) return [];
  return [
    {
      name: "foreign_marks",
      hook: "",
      rules: [rule(`meta l4proto { tcp, icmp, icmpv6 } ${CLEAR}`, "replies inherit no mark")],
    },
    {
      name: "last_in",
      // IPVS and the NAT chains also read marks.
      hook: "type filter hook input priority 2147483646; policy accept;",
      rules: [rule("meta mark != 0 goto foreign_marks", "")],
    },
  ];
}
