// Keeps a reply on this host if an app sends it from an undeclared port, as a TFTP server does
// (RFC 1350 4).
//
// Rule: the app sees a member at a port that the agent chose, so nothing for that port may leave in
// plaintext. A program on the member's host may have the same port by chance. Only flows that this
// host starts afterwards are therefore affected, and never replies to that program.
import { APP_MARK, UDP_MARK, UDP_MASK } from "../../os/sys/marks.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import { hex } from "../plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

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

/** The chain for outgoing datagrams. `discard` is the nft statement for those that must not leave. */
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
