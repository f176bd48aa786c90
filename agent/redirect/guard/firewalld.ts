// Some firewalls admit every connection that was redirected, whatever they say about its port: firewalld takes the redirect for its own. So the first one
// of each caller is not redirected but given to the agent's socket as it is (TPROXY). If it passes the host's rules, its caller is admitted, and for some
// seconds the next ones are redirected as everywhere. Not all of them, since agent and app would then have sockets with the same two ends.
// What an administrator leaves untracked (NOTRACK) cannot be redirected either, so there all connections are given to the agent.

import { REFUSED_MARK, UNREACHABLE_MARK } from "../../os/sys/marks.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import { hex } from "../plan/rules.ts";
import type { GuardChain, MakeRule } from "./chain.ts";

/** The chain by which firewalld is known. */
export const FIREWALLD = { family: "inet", table: "firewalld", name: "filter_INPUT" } as const;

/** Conntrack's label on connections that are not redirected. */
const TPROXY_LABEL = 98;
const ADMITTED_SECONDS = 10;
const ADMITTED_MAX = 65_536;

export const TPROXY_SETS = {
  asked_ports: "type inet_service;",
  bridges: "type ifname;",
} as const;

/** Caller, address and port, of connections that the host's firewall let in lately. */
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

/** Behind the rules that hold a first packet back until somebody listens. */
const AFTER_MANGLE = -148;
/** Before br_netfilter's own hook, see planBridged() in agent/redirect/plan/udp.ts. */
const FIRST = -2_147_483_648;

/** `leaveTaken`: rules that let connections to other programs than the workload's return. */
export function tproxyChains(
  { guard }: RedirectPlan,
  rule: MakeRule,
  skipConflicts: readonly string[],
): GuardChain[] {
  const [, inbound = 0] = guard.listenerPorts.at(-1) ?? [];
  const toAgent = FAMILIES.map(({ ip, version, loopback }) =>
    rule(
      `meta nfproto ${version} meta l4proto tcp tproxy ${ip} to ${loopback}:${inbound} ct label set ${TPROXY_LABEL} accept`,
      "as it is",
    ),
  );
  const later = `ct label ${TPROXY_LABEL} ct direction original meta l4proto tcp goto asked`;
  const untracked = rule("ct state untracked tcp dport @tcp_ports goto untracked", "");
  const isRefused = rule(
    `meta mark { ${hex(REFUSED_MARK)}, ${hex(UNREACHABLE_MARK)} } return`,
    "nobody is there",
  );
  const ofContainers = rule("iifname @bridges return", "containers");
  const give = rule("fib daddr type local goto asked", "");
  return [
    {
      name: "asked",
      hook: "",
      rules: [
        ...toAgent,
        rule(`ct label ${TPROXY_LABEL} meta l4proto tcp reject with tcp reset`, "no agent"),
        // An app may have a transparent socket too, which the guard could not tell from the agent's.
        rule("tcp flags & (syn | ack) == syn ct state untracked goto refuse", "no agent"),
      ],
    },
    { name: "untracked", hook: "", rules: [...skipConflicts, ofContainers, isRefused, give] },
    {
      name: "ask_bridged",
      hook: `type filter hook prerouting priority ${FIRST}; policy accept;`,
      rules: [rule('iif "lo" return', ""), rule(later, "the uplink is a bridge"), untracked],
    },
    {
      name: "ask",
      hook: `type filter hook prerouting priority ${AFTER_MANGLE}; policy accept;`,
      rules: [
        rule('iif "lo" return', ""),
        rule(later, ""),
        untracked,
        rule("tcp dport != @asked_ports return", ""),
        ...skipConflicts,
        ofContainers,
        isRefused,
        rule("tcp flags & (fin | syn | rst | ack) != syn return", ""),
        ...FAMILIES.map(({ ip }) => rule(`${admittedKey(ip)} @admitted_${ip} return`, "admitted")),
        give,
      ],
    },
  ];
}

/** No other nat chain changes where such a connection goes: it is translated to where it was going anyway. */
export const pinTproxyDestination = (rule: MakeRule): string[] =>
  FAMILIES.map(({ ip, version }) =>
    rule(`meta nfproto ${version} ct label ${TPROXY_LABEL} dnat ${ip} to ${ip} daddr`, "as it is"),
  );

export const allowTproxied = (rule: MakeRule): string[] =>
  [`ct label ${TPROXY_LABEL}`, "meta l4proto tcp ct state untracked"].map((given) =>
    rule(`${given} socket transparent 1 return`, "given to the agent"),
  );

export const admit = (rule: MakeRule): string[] =>
  FAMILIES.map(({ ip }) =>
    rule(
      `tcp flags & (syn | ack) == syn ct label ${TPROXY_LABEL} add @admitted_${ip} { ${admittedKey(ip)} }`,
      "admitted",
    ),
  );
