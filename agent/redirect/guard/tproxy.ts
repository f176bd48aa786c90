// Makes the host firewall's port rules apply to redirected connections. firewalld accepts every
// redirected connection regardless of its port, because it mistakes the redirect for its own. So
// each client's first connection is not redirected, but passed to the agent's socket untranslated
// (TPROXY). If it passes the host's rules, the client is admitted, and its connections are
// redirected normally for some seconds. TPROXY is not used for all connections, because agent and
// app would then have sockets with the same two ends.
//
// Untracked connections (NOTRACK) cannot be redirected either, so they all reach the agent by
// TPROXY.

import { REFUSED_MARK, UNREACHABLE_MARK } from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** The chain by which firewalld is detected. */
export const FIREWALLD = { family: "inet", table: "firewalld", name: "filter_INPUT" } as const;

/** Conntrack label of connections that reach the agent by TPROXY. */
const TPROXY_LABEL = 98;
const ADMITTED_SECONDS = 10;
const ADMITTED_MAX = 65_536;

export const TPROXY_SETS = {
  tproxy_ports: "type inet_service;",
  bridges: "type ifname;",
} as const;

/**
 * Client address, destination address and port of connections that the host's firewall recently
 * accepted.
 */
const ADMITTED_SETS = {
  admitted_ip: "type ipv4_addr . ipv4_addr . inet_service;",
  admitted_ip6: "type ipv6_addr . ipv6_addr . inet_service;",
} as const;

export const admittedSets = (): string[] =>
  Object.entries(ADMITTED_SETS).map(
    ([name, type]) =>
      `set ${name} { ${type} size ${ADMITTED_MAX}; flags dynamic,timeout; timeout ${ADMITTED_SECONDS}s; }`,
  );

const FAMILIES = [
  { ip: "ip", version: "ipv4", loopback: "127.0.0.1" },
  { ip: "ip6", version: "ipv6", loopback: "[::1]" },
] as const;
const admittedKey = (ip: string): string => `${ip} saddr . ${ip} daddr . tcp dport`;

const SYN = "tcp flags & (fin | syn | rst | ack) == syn";

/** After the rules that queue a SYN until the agent has checked for a listener. */
const AFTER_MANGLE = -148;
/** Before br_netfilter's own hook, see planBridged() in agent/redirect/plan/udp.ts. */
const FIRST = -2_147_483_648;

/**
 * Builds the TPROXY chains. `skipConflicts` are rules that return for connections to programs other
 * than the workload.
 */
export function tproxyChains(
  { guard }: RedirectPlan,
  rule: MakeRule,
  skipConflicts: readonly string[],
): GuardChain[] {
  const [, inbound = 0] = guard.listenerPorts.at(-1) ?? [];
  const toAgent = FAMILIES.map(({ ip, version, loopback }) =>
    rule(
      `meta nfproto ${version} meta l4proto tcp tproxy ${ip} to ${loopback}:${inbound} ct label set ${TPROXY_LABEL} accept`,
      "no NAT",
    ),
  );
  const later = `ct label ${TPROXY_LABEL} ct direction original meta l4proto tcp goto tproxy_agent`;
  const untracked = rule("ct state untracked tcp dport @tcp_ports goto untracked", "");
  const isRefused = rule(
    `meta mark { ${hex(REFUSED_MARK)}, ${hex(UNREACHABLE_MARK)} } return`,
    "connect check failed",
  );
  const ofContainers = rule("iifname @bridges return", "containers");
  const give = rule("fib daddr type local goto tproxy_agent", "");
  return [
    {
      name: "tproxy_agent",
      hook: "",
      rules: [
        ...toAgent,
        rule(`ct label ${TPROXY_LABEL} meta l4proto tcp reject with tcp reset`, "no agent"),
        // An app may also have a transparent socket, which the guard could not distinguish from the
        // agent's.
        rule("tcp flags & (syn | ack) == syn ct state untracked goto refuse", "no agent"),
      ],
    },
    { name: "untracked", hook: "", rules: [...skipConflicts, ofContainers, isRefused, give] },
    {
      name: "tproxy_first",
      hook: "",
      rules: [
        ...skipConflicts,
        ofContainers,
        isRefused,
        ...FAMILIES.map(({ ip }) => rule(`${admittedKey(ip)} @admitted_${ip} return`, "admitted")),
        give,
      ],
    },
    {
      name: "tproxy_bridged",
      hook: `type filter hook prerouting priority ${FIRST}; policy accept;`,
      rules: [rule('iif "lo" return', ""), rule(later, "bridged uplink"), untracked],
    },
    {
      name: "tproxy_in",
      hook: `type filter hook prerouting priority ${AFTER_MANGLE}; policy accept;`,
      rules: [
        rule('iif "lo" return', ""),
        rule(later, ""),
        untracked,
        rule(`${SYN} tcp dport @tproxy_ports goto tproxy_first`, ""),
      ],
    },
  ];
}

/**
 * Translates such a connection to its own destination, so that no other NAT chain can change it.
 */
export const pinTproxyDestination = (rule: MakeRule): string[] =>
  FAMILIES.map(({ ip, version }) =>
    rule(`meta nfproto ${version} ct label ${TPROXY_LABEL} dnat ${ip} to ${ip} daddr`, "no NAT"),
  );

export const allowTproxied = (rule: MakeRule): string[] =>
  [`ct label ${TPROXY_LABEL}`, "meta l4proto tcp ct state untracked"].map((given) =>
    rule(`${given} socket transparent 1 return`, "TPROXY"),
  );

/** For SYNs that have passed the host's firewall. */
export const admit = (rule: MakeRule): string[] =>
  FAMILIES.map(({ ip }) =>
    rule(`ct label ${TPROXY_LABEL} add @admitted_${ip} { ${admittedKey(ip)} }`, "admitted"),
  );
