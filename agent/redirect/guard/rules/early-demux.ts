// Keeps the kernel's early demultiplexing from giving a redirected packet to the wrong socket.
//
// A client may use one source port for two declared ports. Both connections lead to one listener, so
// NAT changes the later one's source port, but only in `input`. The kernel has by then chosen the
// earlier connection's socket, and keeps a transparent one (nf_nat_ipv4_local_in()). Such a packet
// therefore has port 0, which no socket has, from `prerouting` to `input`. `tcp_early_demux=0` would
// cost every TCP packet of the host a route lookup.
import { SYN_BIT } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { type GuardChain, type MakeRule, SHARED } from "./chain.ts";
import { redirectedPorts, TO_REDIRECTED_DST, TRANSLATED } from "./host-firewall.ts";

/** The first rule in `input`. */
export const RESTORE_PORT = `th dport 0 ${TO_REDIRECTED_DST}`;

/** These must follow the TPROXY rules, which need the port. */
export function earlyDemuxChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const redirected = `tcp dport ${redirectedPorts(guard)} fib daddr type local`;
  return [
    { name: "clear_port", hook: "", rules: [rule(`${redirected} tcp dport set 0`, "early demux")] },
    {
      ...SHARED.afterNat,
      // NAT has not yet decided about a SYN's source.
      rules: [SYN_BIT, "ct status snat"].map((mayCollide) =>
        rule(`${mayCollide} ${TRANSLATED} iif != "lo" jump clear_port`, ""),
      ),
    },
  ];
}
