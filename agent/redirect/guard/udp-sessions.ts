// Servers of QUIC and DTLS have a socket for each caller, connected to it. iptables' TPROXY drops the datagrams of such callers, and nft's second rule for
// them (verdictTexts() in agent/redirect/backends/nft.ts) has no equal there. So where iptables makes the redirect, the guard gives them to the agent before iptables is asked.

import { SESSION_MARK } from "../../os/sys/marks.ts";
import { tproxyPast } from "../backends/nft.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import { hex } from "../plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** Behind conntrack, and before iptables' table mangle. */
const BEFORE_MANGLE = -151;

/** `leaveTaken`: rules for places of other programs. */
export function sessionChains(
  { backend, guard }: RedirectPlan,
  rule: MakeRule,
  skipConflicts: readonly string[],
): GuardChain[] {
  if (backend === "nft" || guard.udpPorts.length === 0) return [];
  const [, inbound = 0] = guard.listenerPorts.at(-1) ?? [];
  const isSession = 'iif != "lo" udp dport @udp_ports fib daddr type local socket wildcard 0';
  const toAgent = (["ip", "ip6"] as const).map((family) =>
    rule(
      `${isSession} ${tproxyPast(family, inbound)} meta mark set ${hex(SESSION_MARK)} accept`,
      "a socket for each caller",
    ),
  );
  const hook = `type filter hook prerouting priority ${BEFORE_MANGLE}; policy accept;`;
  return [{ name: "sessions", hook, rules: [...skipConflicts, ...toAgent] }];
}
