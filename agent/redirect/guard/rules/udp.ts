// The guard's main chains for UDP. Redirected datagrams keep their port, so they are recognized by
// their mark on output, and by their transparent socket on input.

import {
  APP_MARK,
  DNS_MARK,
  REPLY_MARK,
  REPLY_PRIORITY,
  UDP_MARK,
  UDP_MASK,
} from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { ANTI_SPOOFING } from "./anti-spoofing.ts";
import {
  type GuardChain,
  MAIN,
  type MakeRule,
  OWNED,
  priority,
  SHARED,
  selectedChains,
} from "./chain.ts";
import { conflictRules, refuseVirtualIps, TO_ENDPOINTS } from "./destinations.ts";
import { DECLARED_LABEL } from "./table.ts";
import { discardChains } from "./udp-discard.ts";
import {
  CHECK_PUBLISHED,
  fromMemberHosts,
  MESH_DATAGRAMS,
  publishedRepliesChain,
} from "./udp-replies.ts";

/** The DNS capture and udp-discard.ts fill that chain. */
export function callUdpBeforeNat({ guard, resolvers }: RedirectPlan, rule: MakeRule): GuardChain[] {
  if (!guard.hasUdp && resolvers.length === 0) return [];
  const call = `meta l4proto udp jump ${SHARED.udpBeforeNat.name}`;
  return [{ ...SHARED.beforeNat, rules: [rule(call, "")], forms: guard.hasUdp ? MAIN : OWNED }];
}

/**
 * Conntrack label on UDP flows that the agent has replied to. If the program has closed its socket,
 * a late reply causes an ICMP error from the host or container. That error would go to the server's
 * host and quote the reply in plaintext.
 */
const REPLIED_LABEL = 99;
/** Uses only protocol names built into nft, because minimal hosts have no /etc/protocols. */
const ICMP = "meta l4proto { icmp, icmpv6 }";
export const DROP_QUOTING_ICMP = `${ICMP} ct label ${REPLIED_LABEL} drop`;
/** Matches no replies. The label outlasts the port's declaration. For `udp dport`, see publishedRepliesChain(). */
export const LABELLED_DATAGRAM = `udp dport != 0 ct label ${DECLARED_LABEL} ct direction original ct original proto-dst @udp_ports goto refuse`;

/** Matches an app's reply to a client of the agent, if the redirect has not marked it. */
const unmarkedReplies = ({ families }: RedirectPlan): string[] =>
  families.map(
    (ip) =>
      `udp sport @udp_ports meta mark != ${hex(APP_MARK)} ${ip} daddr . th dport @clients_${ip}`,
  );

export function replyRules(plan: RedirectPlan, rule: MakeRule): string[] {
  const byAgent = `meta skuid ${plan.guard.agentUid} meta mark ${hex(APP_MARK)}`;
  return [
    ...plan.families.map((ip) =>
      rule(`${byAgent} update @clients_${ip} { ${ip} saddr . th sport }`, "clients"),
    ),
    rule(CHECK_PUBLISHED.output, ""),
    ...unmarkedReplies(plan).map((match) => rule(`${match} drop`, "replies to clients")),
  ];
}

/** Matches datagrams to workloads of this host, and to mesh endpoints. */
const DECLARED_DATAGRAMS = ["udp dport @udp_ports fib daddr type local", ...TO_ENDPOINTS];
/** Broadcast, multicast and anycast addresses are not of type local, but loopback delivers them too. */
const OVER_LOOPBACK = 'udp dport @udp_ports oif "lo"';

const REDIRECTED = `meta mark & ${hex(UDP_MASK)} == ${hex(UDP_MARK)}`;

const allowedDatagrams = (plan: RedirectPlan, rule: MakeRule): string[] => [
  rule(`meta skuid ${plan.guard.agentUid} return`, "the agent itself"),
  ...conflictRules(plan, rule, "return"),
  rule(`${REDIRECTED} return`, "redirected"),
  // A user's tools may set marks (mtr, ping -m), so this mark is accepted only where the chain
  // `dns` checks again.
  ...(plan.resolvers.length > 0
    ? [rule(`th dport 53 meta mark ${hex(DNS_MARK)} return`, "redirected DNS")]
    : []),
];

export function udpChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  if (!plan.guard.hasUdp) return [];
  const sent = [
    ...replyRules(plan, (text, why) => rule(text, why, MAIN)),
    rule(`meta mark ${hex(REPLY_MARK)} ct label set ${REPLIED_LABEL}`, "replies to programs", MAIN),
    rule(ANTI_SPOOFING.output, "", MAIN),
    ...allowedDatagrams(plan, rule),
    rule(LABELLED_DATAGRAM, "containers", MAIN),
    ...DECLARED_DATAGRAMS.map((match) => rule(`${match} goto refuse`, "not redirected")),
    // `oif` is still the device of the address before NAT.
    rule("ct status dnat fib daddr type unicast return", "translated to another host"),
    rule(`${OVER_LOOPBACK} goto refuse`, "not redirected"),
  ];
  const arrived = [
    rule("socket transparent 1 return", "redirected"),
    rule(`iif "lo" ${priority(REPLY_PRIORITY)} return`, "replies to programs"),
    rule(`iif "lo" ${REDIRECTED} goto refuse`, "half of the redirect is gone"),
    rule('iif "lo" return', "checked on output"),
    ...fromMemberHosts(plan).map((match) => rule(`${match} goto refuse`, "no reply")),
    rule("ct direction reply return", "replies to workloads"),
    rule("udp dport @broadcast_ports fib daddr type { broadcast, multicast } return", "no policy"),
    rule("udp dport @udp_ports goto refuse", "workloads"),
    ...refuseVirtualIps(plan, rule),
  ];
  const selectors = ['oif "lo"', ...MESH_DATAGRAMS, `ct label ${DECLARED_LABEL}`];
  return [
    publishedRepliesChain(plan, rule),
    reassemblyChain(rule),
    ...selectedChains("udp_out", selectors, sent, rule),
    { name: "udp_in", hook: "", rules: arrived },
  ];
}

/** The copy does not see loopback datagrams arrive, so it cannot discard them there. */
export function udpDiscardChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  if (!plan.guard.hasUdp) return [];
  const discard = {
    allowed: allowedDatagrams(plan, rule),
    replies: unmarkedReplies(plan),
    declared: [...DECLARED_DATAGRAMS, OVER_LOOPBACK],
  };
  const icmp = [
    rule(`${ICMP} meta skuid ${plan.guard.agentUid} return`, "the agent reports a closed port"),
    rule(DROP_QUOTING_ICMP, "quotes a reply"),
  ];
  return [...discardChains(plan, discard, rule), { name: "icmp_out", hook: "", rules: icmp }];
}

/**
 * A loopback route may have the path's MTU (agent/os/udp/loopback-mtu.ts), and TPROXY needs whole
 * datagrams. Netfilter reassembles those that a NOTRACK rule has matched only if they get a zone.
 */
const reassemblyChain = (rule: MakeRule): GuardChain => ({
  ...SHARED.beforeDefrag,
  rules: [rule(`${REDIRECTED} ip frag-off & 0x3fff != 0 ct state untracked ct zone set 0`, "")],
});
