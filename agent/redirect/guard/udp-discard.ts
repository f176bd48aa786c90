// Discards local datagrams that missed the redirect, without an error for their sender.
//
// Rule: an app sees at most lost datagrams. A drop in `output` makes sendto() fail with EPERM, which
// ends many servers. So a mark routes such a datagram to loopback, and the guard drops it on arrival.
// An app's reply gets the mark that the redirect would have set, and so still reaches the agent.
import { APP_MARK, UDP_MARK, UDP_MASK } from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** After the redirect's chains have set their marks, and before NAT. */
const AFTER_MANGLE = -140;
/** Before other programs can overwrite the mark, as wg-quick(8) does. */
const BEFORE_RAW = -400;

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
  // No listener has port 0, so the redirect never sets this mark.
  const mark = hex(UDP_MARK);
  const byApp = `meta skuid != ${plan.guard.agentUid}`;
  return [
    otherPortsChain(plan, rule, `meta mark set ${mark}`),
    {
      name: "discard_out",
      hook: `type route hook output priority ${AFTER_MANGLE}; policy accept;`,
      rules: [
        rule("meta l4proto != udp return", ""),
        ...replies.map((match) =>
          rule(`${match} ${byApp} meta mark set ${hex(APP_MARK)} return`, "replies to clients"),
        ),
        rule(CHECK_OTHER_PORTS, ""),
        ...allowed,
        ...declared.map((match) => rule(`${match} meta mark set ${mark} return`, "not redirected")),
      ],
    },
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
      name: "discard_in",
      hook: `type filter hook prerouting priority ${BEFORE_RAW}; policy accept;`,
      rules: [rule(`meta mark ${mark} goto reject_packet`, "not redirected")],
    },
  ];
}

/** Members' addresses, with the ports that the agent chose for them. */
export const MEMBER_SETS = {
  members_ip: "type ipv4_addr . inet_service;",
  members_ip6: "type ipv6_addr . inet_service;",
} as const;

/** Conntrack label on such a flow, which can outlast the set's entry. */
const OTHER_PORT_LABEL = 102;
const LOOPBACK_RANGE = { ip: "127.0.0.0/8", ip6: "::1" } as const;
/** The default start of ip_local_port_range (ip(7)). */
const EPHEMERAL_FIRST = 32_768;

export const CHECK_OTHER_PORTS = "jump other_ports";

/**
 * Keeps a reply on this host if an app sends it from an undeclared port, as a TFTP server does
 * (RFC 1350 4).
 *
 * Rule: the app sees a member at a port that the agent chose, so nothing for that port may leave in
 * plaintext. A program on the member's host may have the same port by chance. Only flows that this
 * host starts afterwards are therefore affected, and never replies to that program.
 *
 * `discard` is the nft statement for a datagram that must not leave.
 */
export function otherPortsChain(
  { families, guard }: RedirectPlan,
  rule: MakeRule,
  discard: string,
): GuardChain {
  const ofApp = `meta mark ${hex(APP_MARK)}`;
  const isFirst = `ct status & confirmed != confirmed meta skuid != ${guard.agentUid}`;
  const rules = [
    ...families.flatMap((ip) => [
      // An app on loopback also sees clients without an agent this way, at their own ports. A forged
      // source must not block a server's port, such as that of the host's resolver.
      `${ofApp} ${ip} daddr ${LOOPBACK_RANGE[ip]} udp sport < ${EPHEMERAL_FIRST} return`,
      `${ofApp} meta skuid ${guard.agentUid} update @members_${ip} { ${ip} saddr . th sport }`,
    ]),
    `${ofApp} return`,
    `meta mark & ${hex(UDP_MASK)} == ${hex(UDP_MARK)} return`,
    ...families.map(
      (ip) => `${isFirst} ${ip} daddr . th dport @members_${ip} ct label set ${OTHER_PORT_LABEL}`,
    ),
    `ct label ${OTHER_PORT_LABEL} ${discard}`,
  ];
  return { name: "other_ports", hook: "", rules: rules.map((text) => rule(text, "")) };
}
