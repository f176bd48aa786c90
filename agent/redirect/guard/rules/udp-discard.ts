// Discards local datagrams that missed the redirect, without an error for their sender.
//
// Rule: an app sees at most lost datagrams. A drop in `output` makes sendto() fail with EPERM, which
// ends many servers. So a mark routes such a datagram to loopback, and the guard drops it on arrival.
// An app's reply gets the mark that the redirect would have set, and so still reaches the agent.
import { APP_MARK, UDP_MARK } from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, SHARED, selectedChains } from "./chain.ts";
import {
  CHECK_OTHER_PORTS,
  MESH_DATAGRAMS,
  OTHER_PORT_DATAGRAMS,
  otherPortsChain,
} from "./udp-replies.ts";

export interface DatagramRules {
  /** Rules that return for datagrams which may be sent as they are. */
  readonly allowed: readonly string[];
  /** Matches of apps' replies that lack their mark. */
  readonly replies: readonly string[];
  /** Matches of datagrams to declared ports. */
  readonly declared: readonly string[];
}

export function discardChains(
  plan: RedirectPlan,
  { allowed, replies, declared }: DatagramRules,
  rule: MakeRule,
): GuardChain[] {
  // This mark names no listener, so the redirect never sets it.
  const mark = hex(UDP_MARK);
  const byApp = `meta skuid != ${plan.guard.agentUid}`;
  return [
    otherPortsChain(plan, rule, "divert"),
    ...selectedChains(
      "discard_out",
      [...MESH_DATAGRAMS, ...OTHER_PORT_DATAGRAMS],
      [
        ...replies.map((match) =>
          rule(`${match} ${byApp} meta mark set ${hex(APP_MARK)} return`, "replies to clients"),
        ),
        rule(CHECK_OTHER_PORTS, ""),
        ...allowed,
        ...declared.map((match) => rule(`${match} meta mark set ${mark} return`, "not redirected")),
      ],
      rule,
    ),
    { ...SHARED.udpBeforeNat, rules: [rule("jump discard_out", "")] },
    {
      // Conntrack keeps the flow. A container runtime's DNAT would still apply after the repair.
      name: "discard_pin_dst",
      hook: "type nat hook output priority -104; policy accept;",
      rules: ["ip", "ip6"].map((ip) =>
        rule(
          `meta nfproto ${ip === "ip" ? "ipv4" : "ipv6"} meta mark ${mark} dnat ${ip} to ${ip} daddr`,
          "no NAT",
        ),
      ),
    },
    {
      ...SHARED.beforeDefrag,
      rules: [rule(`meta mark ${mark} jump reject_packet`, "not redirected")],
    },
  ];
}
