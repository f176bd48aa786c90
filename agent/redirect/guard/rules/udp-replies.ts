// Keeps an app's UDP replies on this host if their ports differ from those of the request.
//
// From another port (TFTP): the app sees a member at a port that the agent chose, so nothing for
// that port may leave in plaintext. A program on the member's host may have the same port by chance.
// Only flows that this host starts afterwards are therefore affected, and never replies to that program.
//
// To another port (SIP): a STRICT port sends no plaintext to the host of one of its clients.
import { APP_MARK, PUBLISHED_MARK, UDP_MARK, UDP_MASK, udpMark } from "#agent/os/sys/marks.ts";
import type { GuardPlan, RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { CALLERS_MAX, CALLERS_SECONDS, hex } from "#agent/redirect/plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** Members' addresses, with the ports that the agent chose for them. */
export const MEMBER_SETS = {
  members_ip: "type ipv4_addr . inet_service;",
  members_ip6: "type ipv6_addr . inet_service;",
} as const;

/** Members' addresses, with the STRICT ports that they called. An entry outlasts any idle flow. */
export const memberHostSets = (): string[] =>
  Object.entries({ ip: "ipv4_addr", ip6: "ipv6_addr" }).map(
    ([ip, type]) =>
      `set member_hosts_${ip} { type ${type} . inet_service; size ${CALLERS_MAX}; flags dynamic,timeout; timeout 1d; }`,
  );

/** Conntrack label on a flow from another port, which can outlast the set's entry. */
const OTHER_PORT_LABEL = 102;
const LOOPBACK_RANGE = { ip: "127.0.0.0/8", ip6: "::1" } as const;
/** The default start of ip_local_port_range (ip(7)). */
const EPHEMERAL_FIRST = 32_768;

export const CHECK_OTHER_PORTS = "jump other_ports";

/** Matches of the local datagrams that are marked, or have a declared source or destination. */
export const MESH_DATAGRAMS = [
  "meta mark != 0",
  "udp dport @udp_ports",
  "udp sport @udp_ports",
  "ip daddr . meta l4proto . th dport @endpoints_ip",
  "ip6 daddr . meta l4proto . th dport @endpoints_ip6",
];
/** The further datagrams to which the chain `other_ports` can apply. */
export const OTHER_PORT_DATAGRAMS = [
  "ct status & confirmed != confirmed",
  `ct label ${OTHER_PORT_LABEL}`,
];

/** The redirect delivers a datagram with this mark to the inbound listener. */
export const addressedMark = ({ listenerPorts }: GuardPlan): number =>
  udpMark(listenerPorts.at(-1)?.[0] ?? 0);

/**
 * Matches datagrams from those hosts to those ports. Conntrack may take them for replies, although
 * the app's datagram never left this host.
 */
export const fromMemberHosts = ({ families }: RedirectPlan): string[] =>
  families.map((ip) => `udp dport @strict_udp_ports ${ip} saddr . th dport @member_hosts_${ip}`);

/** `divert` routes the replies to the agent, which only a chain of type route can do. */
export function otherPortsChain(
  { families, guard }: RedirectPlan,
  rule: MakeRule,
  action: "divert" | "drop",
): GuardChain {
  const ofApp = `meta mark ${hex(APP_MARK)}`;
  const byAgent = `${ofApp} meta skuid ${guard.agentUid}`;
  const byApp = `meta skuid != ${guard.agentUid}`;
  const isFirst = `ct status & confirmed != confirmed ${byApp}`;
  // wg-quick(8) overwrites an incoming datagram's mark with that of its connection.
  const divert = (mark: number): string =>
    action === "drop" ? "drop" : `meta mark set ${hex(mark)} ct mark set meta mark accept`;
  const rules = [
    // Replies to this host's own clients cannot leave it.
    `${ofApp} fib saddr type local return`,
    ...families.flatMap((ip) => [
      `${byAgent} udp dport @strict_udp_ports update @member_hosts_${ip} { ${ip} saddr . th dport }`,
      // An app on loopback also sees clients without an agent this way, at their own ports. A forged
      // source must not block a server's port, such as that of the host's resolver.
      `${ofApp} ${ip} daddr ${LOOPBACK_RANGE[ip]} udp sport < ${EPHEMERAL_FIRST} return`,
      `${byAgent} update @members_${ip} { ${ip} saddr . th sport }`,
    ]),
    `${ofApp} return`,
    `meta mark & ${hex(UDP_MASK)} == ${hex(UDP_MARK)} return`,
    ...families.flatMap((ip) => {
      const [key, set] = [`${ip} daddr . th sport`, `@member_hosts_${ip}`];
      const fromStrict = `udp sport @strict_udp_ports ${ip} saddr . meta l4proto . th sport != @conflicts_${ip}`;
      return [
        `${fromStrict} ${byApp} ${key} ${set} update ${set} { ${key} } ${divert(addressedMark(guard))}`,
        `${isFirst} ${ip} daddr . th dport @members_${ip} ct label set ${OTHER_PORT_LABEL}`,
      ];
    }),
    // A workload's wildcard socket would receive it. No listener has this mark, so it is discarded.
    `ct label ${OTHER_PORT_LABEL} udp dport @udp_ports ${divert(UDP_MARK)}`,
    `ct label ${OTHER_PORT_LABEL} ${divert(APP_MARK)}`,
  ];
  return { name: "other_ports", hook: "", rules: rules.map((text) => rule(text, "")) };
}

/** A member's address and a container's, with the container's port or the member's. */
export const publishedSets = (): string[] =>
  Object.entries({ ip: "ipv4_addr", ip6: "ipv6_addr" }).flatMap(([ip, type]) =>
    Object.entries({ hosts: "1d", ports: `${CALLERS_SECONDS}s` }).map(
      ([name, timeout]) =>
        `set published_${name}_${ip} { type ${type} . ${type} . inet_service; size ${CALLERS_MAX}; flags dynamic,timeout; timeout ${timeout}; }`,
    ),
  );

/** Both must run after NAT, which reveals the container. */
export const CHECK_PUBLISHED = {
  output: `meta mark ${hex(PUBLISHED_MARK)} jump published_replies`,
  forward: "meta l4proto udp ct direction original jump published_replies",
} as const;

/** Drops both kinds of replies from the container behind a STRICT published port. */
export function publishedRepliesChain({ families }: RedirectPlan, rule: MakeRule): GuardChain {
  // nft 1.0.6 would omit `meta l4proto udp` from its listing, and then fail to load that listing.
  const dialled = "udp dport != 0 ct status dnat ct original proto-dst";
  const toStrict = `meta mark ${hex(PUBLISHED_MARK)} ${dialled} @strict_udp_ports`;
  const rules = families.flatMap((ip) => {
    const [hosts, ports] = [`@published_hosts_${ip}`, `@published_ports_${ip}`];
    const [request, reply] = [`${ip} saddr . ${ip} daddr`, `${ip} daddr . ${ip} saddr`];
    return [
      `${toStrict} update ${hosts} { ${request} . th dport } update ${ports} { ${request} . th sport } return`,
      // The port is no longer STRICT. Linux before 5.4 cannot delete an entry here, so it expires.
      // The limit keeps a busy client from renewing it.
      `${dialled} != @strict_udp_ports ${request} . th dport ${hosts} limit rate 20/second update ${hosts} { ${request} . th dport timeout 10ms }`,
      `${reply} . th sport ${hosts} counter drop`,
      `${reply} . th dport ${ports} counter drop`,
    ];
  });
  return { name: "published_replies", hook: "", rules: rules.map((text) => rule(text, "")) };
}
