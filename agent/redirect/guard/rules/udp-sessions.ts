// Builds an nftables chain for the iptables backend. It redirects datagrams for servers with one
// connected socket per client, such as QUIC and DTLS servers. iptables' TPROXY drops these
// datagrams, and has no equivalent of nft's second rule (verdictTexts() in
// agent/redirect/backends/nft.ts). So this chain passes them to the agent before iptables sees them.

import { SESSION_MARK } from "#agent/os/sys/marks.ts";
import { tproxyPast } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** After conntrack, and before iptables' mangle table. */
const BEFORE_MANGLE = -151;

/** `skipConflicts` are the rules that exempt other programs' addresses. */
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
