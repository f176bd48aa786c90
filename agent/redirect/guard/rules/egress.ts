// The guard's rules for packets that are about to leave the host (ADR 97).
//
// Rule: a TCP packet to a mesh endpoint or a virtual IP leaves only with evidence that its
// connection was never redirected. Missing conntrack state is no evidence, so it never lets a
// packet pass. Local packets are checked in `output` and containers' packets in `forward`, because
// the kernel cannot send a reset from `postrouting`.

import { APP_MARK, REPLY_MARK } from "#agent/os/sys/marks.ts";
import { NOT_OPENING, portsText, SYN_BIT } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex, LOOPBACK } from "#agent/redirect/plan/rules.ts";
import {
  connectionKey,
  type GuardChain,
  MAIN,
  type MakeRule,
  nearSourcePorts,
  OPENS,
  SHARED,
  spanText,
} from "./chain.ts";
import { addressedMark } from "./udp-replies.ts";

const FAMILIES = ["ip", "ip6"] as const;

/** Maximum connections in each set. */
export const CONNECTIONS_MAX = 65_536;
/** Time for the agent to restore a lost conntrack entry, before the guard resets the connection. */
const GRACE_SECONDS = 10;
/** Longer than TCP's longest retransmission timeout (TCP_RTO_MAX), so a retransmission finds it. */
const DROPPED_SECONDS = 130;
/** Covers the first retransmission of a SYN: after 1 s (RFC 6298), or 3 s on older systems. */
const DELAYED_SECONDS = 5;

/**
 * Declares the sets of connections:
 *   older    open before their destination was declared; see older-connections.ts
 *   dropped  a packet was dropped for lack of a conntrack entry
 *   grace    the first such packet was dropped recently
 *   delayed  the first SYN was dropped; see reject.ts
 */
export const connectionSets = (): string[] =>
  FAMILIES.flatMap((ip) => {
    const address = ip === "ip" ? "ipv4_addr" : "ipv6_addr";
    const type = `type ${address} . ${address} . inet_service . inet_service; size ${CONNECTIONS_MAX};`;
    return [
      `set older_${ip} { ${type} flags dynamic; }`,
      `set dropped_${ip} { ${type} flags dynamic,timeout; timeout ${DROPPED_SECONDS}s; }`,
      `set grace_${ip} { ${type} flags dynamic,timeout; timeout ${GRACE_SECONDS}s; }`,
      `set delayed_${ip} { ${type} flags dynamic,timeout; timeout ${DELAYED_SECONDS}s; }`,
    ];
  });

/** Gives every connection a new grace period at its next dropped packet. */
export const restartGraceCommands = (table: string): string[] =>
  FAMILIES.map((ip) => `flush set ${table} dropped_${ip}; flush set ${table} grace_${ip}`);

/**
 * Conntrack label on connections that may reach an endpoint directly. The agent's own need it,
 * because a closed socket's last packets have no owner.
 */
const DIRECT_LABEL = 100;
/**
 * Conntrack label on the agent's connections within this host. When their destination address moves
 * to another host, the kernel routes their plaintext there. A drop lets them continue if it returns.
 */
export const LOCAL_LABEL = 101;

/**
 * Conntrack label on other programs' TCP connections whose handshake left this host untranslated,
 * for a destination outside the mesh. Such a connection stays direct, also if that is declared later.
 */
const UNDECLARED_LABEL = 103;
/**
 * Ends a base chain for those connections. A SYN may reuse their entry, so it gets all checks. So
 * does a connection with a second label, because the kernel is much faster at `==` than at a bit test.
 */
export const passUndeclared = (rule: MakeRule): string =>
  rule(`ct label == ${UNDECLARED_LABEL} ${NOT_OPENING} return`, "undeclared connections");
/**
 * The same label for the agent's connections, such as those between agents. It differs, because
 * anti-spoofing.ts must see their packets arrive.
 */
const AGENT_LABEL = 104;
export const passAgent = (rule: MakeRule): string =>
  rule(`${NOT_OPENING} ct label == ${AGENT_LABEL} return`, "the agent's connections");

export const passOlder = (rule: MakeRule): string[] =>
  FAMILIES.map((ip) => rule(`${connectionKey(ip)} @older_${ip} return`, "older connections"));

/**
 * For a chain that sees local packets after NAT, except those on loopback. A redirected packet then
 * matches no endpoint.
 */
export const checkLocal = (rule: MakeRule): string =>
  rule("meta l4proto tcp jump egress_local", "");

/** For a chain in `forward`. Traffic between containers stays on this host. */
export const checkContainers = (rule: MakeRule): string =>
  rule("iifname @bridges oifname != @bridges goto egress_containers", "");

export function egressChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const chain = (name: string, rules: string[]): GuardChain => ({ name, hook: "", rules });
  const toMesh = (verdict: string): string[] => [
    ...toEndpoints(rule, verdict),
    rule(`ip daddr ${guard.vip4} meta l4proto tcp ${verdict}`, "virtual IPs"),
    rule(`ip6 daddr ${guard.vip6} meta l4proto tcp ${verdict}`, "virtual IPs"),
  ];
  const allow = `ct label set ${DIRECT_LABEL} return`;
  const exceptions = [
    // The agent's redirect never leads to an endpoint's address.
    rule("ct status dnat return", "translated by another program"),
    rule(`${OPENS} goto reject_packet`, ""),
    rule("tcp flags & rst == rst return", "carries no data"),
    rule(`tcp flags & syn == syn ct direction reply ${allow}`, "opened by the endpoint"),
    rule(`ct label ${DIRECT_LABEL} return`, ""),
    ...passOlder(rule),
  ];
  // A listed connection has ended if a SYN reuses its ports. The redirect takes the new one.
  const unlist = FAMILIES.map((ip) =>
    rule(`delete @older_${ip} { ${connectionKey(ip)} }`, "ports reused"),
  );
  const labelLocal = rule(`oif "lo" meta skuid ${guard.agentUid} ct label set ${LOCAL_LABEL}`, "");
  // One table suffices to set these labels.
  const labelHandshake = chain("label_handshake", [
    rule(`ct label ${LOCAL_LABEL} return`, "the address has left this host"),
    rule(`meta skuid != ${guard.agentUid} ct label set ${UNDECLARED_LABEL} return`, ""),
    rule(`meta skuid ${guard.agentUid} ct label set ${AGENT_LABEL}`, ""),
  ]);
  const label = rule(`${SYN_BIT} ct status & dnat == 0 goto ${labelHandshake.name}`, "", MAIN);
  return [
    unlistedChain(rule),
    chain("direct_local", [
      rule(`ct label ${LOCAL_LABEL} drop`, "the address has left this host"),
      rule(`meta skuid ${guard.agentUid} ${allow}`, "the agent itself"),
      ...exceptions,
      rule("goto unlisted", ""),
    ]),
    // The agent has already restored its own connections (agent/os/container-conntrack.ts).
    chain("direct_containers", [
      rule("meta l4proto udp ct direction reply return", "replies"),
      ...exceptions,
      rule("goto reject_packet", ""),
    ]),
    { ...labelHandshake, forms: MAIN },
    chain("egress_local", [...toMesh("goto direct_local"), label]),
    chain("egress_containers", toMesh("goto direct_containers")),
    chain("unlist", unlist),
    { ...SHARED.newOut, rules: [rule(`${OPENS} jump unlist`, ""), labelLocal] },
    { ...SHARED.newIn, rules: [rule(`iifname @bridges ${OPENS} jump unlist`, "")] },
  ];
}

const toEndpoints = (rule: MakeRule, verdict: string): string[] =>
  FAMILIES.map((ip) =>
    rule(`${ip} daddr . meta l4proto . th dport @endpoints_${ip} ${verdict}`, "mesh endpoints"),
  );

/**
 * Handles a local packet in the middle of a connection that missed the redirect. If only its
 * conntrack entry is lost, the packet is dropped: the agent restores the entry
 * (conntrack-restore.ts), and the sender retransmits. Otherwise the connection is reset.
 */
const unlistedChain = (rule: MakeRule): GuardChain => ({
  name: "unlisted",
  hook: "",
  rules: [
    // One invalid packet does not show that its connection is broken.
    rule("ct state invalid goto unknown_flow_drop", ""),
    rule("ct state != new goto reject_packet", "cannot be restored"),
    ...FAMILIES.flatMap((ip) => {
      const key = connectionKey(ip);
      return [
        rule(
          `${key} != @dropped_${ip} add @grace_${ip} { ${key} } add @dropped_${ip} { ${key} }`,
          "",
        ),
        rule(`${key} @dropped_${ip} ${key} != @grace_${ip} goto reject_packet`, "not restored"),
      ];
    }),
    rule("goto unknown_flow_drop", ""),
  ],
});

/**
 * Datagrams to endpoints and apps' replies keep their destination. Only a mark and a routing rule
 * keep them on this host, and other programs can remove either. The final device is known only in
 * `postrouting`.
 */
export function misroutedChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const listeners = guard.listenerPorts.slice(0, -1);
  // If a program's address leaves the host, the agent's replies would follow it in plaintext.
  const dropReply = (match: string): string =>
    rule(`${match} oifname != @bridges drop`, "replies to programs");
  const marked = [
    rule(`meta mark ${hex(APP_MARK)} drop`, "replies to the agent"),
    ...["fib saddr type != local", `ip saddr ${guard.vip4}`, `ip6 saddr ${guard.vip6}`].map(
      (match) => dropReply(`meta mark ${hex(REPLY_MARK)} ${match}`),
    ),
    ...(guard.hasUdp
      ? [rule(`meta l4proto udp meta mark ${hex(addressedMark(guard))} drop`, "replies to members")]
      : []),
  ];
  const fromListeners = FAMILIES.map((ip) =>
    dropReply(`${ip} saddr ${LOOPBACK[ip]} tcp sport ${portsText(listeners)}`),
  );
  // Forwarded packets have no owner, so they do not match.
  const datagrams = toEndpoints(rule, `meta skuid != ${guard.agentUid} drop`);
  const called = [
    ["misrouted_marked", "meta mark != 0", marked],
    [
      "misrouted_tcp",
      `${nearSourcePorts(listeners)} th sport ${spanText(listeners)}`,
      fromListeners,
    ],
    ...(guard.hasUdp ? [["misrouted_udp", "meta l4proto udp", datagrams] as const] : []),
  ] as const;
  return [
    ...called.map(([name, , rules]) => ({ name, hook: "", rules })),
    {
      name: "misrouted",
      hook: "type filter hook postrouting priority 0; policy accept;",
      rules: called.map(([name, match]) => rule(`${match} oif != "lo" jump ${name}`, "")),
    },
  ];
}
