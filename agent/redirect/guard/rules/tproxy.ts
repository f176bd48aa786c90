// Passes traffic for declared ports to the agent's socket untranslated (TPROXY), where the redirect's
// NAT cannot be used. It is not used for all connections, because agent and app would then have
// sockets with the same two ends.
//
//   firewalld  It accepts every translated connection regardless of its port. So each client's first
//              connection takes this path. If it passes the host's rules, the client is admitted, and
//              its connections are redirected normally for some seconds.
//   NOTRACK    An untracked connection cannot be translated.
//   forwarded  Another program's NAT rule has led it to the declared port, as from port 80 to 8080.
//              Conntrack translates a destination only once.

import { APP_ZONE, REFUSED_MARK, UNREACHABLE_MARK } from "#agent/os/sys/marks.ts";
import { SYN_BIT, tproxyPast } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, OPENS, SHARED } from "./chain.ts";

/** The chain by which firewalld is detected. */
export const FIREWALLD = { family: "inet", table: "firewalld", name: "filter_INPUT" } as const;

/** Conntrack label of connections that reach the agent by TPROXY. */
const TPROXY_LABEL = 98;
const CLIENT_SECONDS = 10;
const CLIENTS_MAX = 65_536;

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
/** Client address, client port and declared port of recently forwarded datagrams. */
const FORWARDED_SETS = {
  forwarded_ip: "type ipv4_addr . inet_service . inet_service;",
  forwarded_ip6: "type ipv6_addr . inet_service . inet_service;",
} as const;

export const tproxyClientSets = (): string[] =>
  Object.entries({ ...ADMITTED_SETS, ...FORWARDED_SETS }).map(
    ([name, type]) =>
      `set ${name} { ${type} size ${CLIENTS_MAX}; flags dynamic,timeout; timeout ${CLIENT_SECONDS}s; }`,
  );

const FAMILIES = [
  { ip: "ip", version: "ipv4", loopback: "127.0.0.1" },
  { ip: "ip6", version: "ipv6", loopback: "[::1]" },
] as const;
const admittedKey = (ip: string): string => `${ip} saddr . ${ip} daddr . tcp dport`;
const forwardedKey = (ip: string): string => `${ip} saddr . udp sport . udp dport`;

const SYN = "tcp flags & (fin | syn | rst | ack) == syn";

/** Matches a SYN that another program's NAT has led to a declared port. Ours changes that port. */
const FORWARDED = `${SYN_BIT} ct status dnat ${SYN} tcp dport @tcp_ports`;
/** For the NAT chain that precedes the redirect. The connect check has set its mark by then. */
export const FIRST_OF_CLIENT = `th dport @tproxy_ports ${SYN} jump tproxy_first`;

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
  const later = `ct label ${TPROXY_LABEL} ct direction original meta l4proto tcp jump tproxy_agent`;
  const untracked = rule('ct state untracked iif != "lo" tcp dport @tcp_ports jump untracked', "");
  const isRefused = rule(
    `meta mark { ${hex(REFUSED_MARK)}, ${hex(UNREACHABLE_MARK)} } return`,
    "connect check failed",
  );
  const ofContainers = rule("iifname @bridges return", "containers");
  const give = rule("fib daddr type local goto tproxy_agent", "");
  const label = rule(`fib daddr type local ct label set ${TPROXY_LABEL}`, "");
  // While the redirect is missing, a rule for a port also matches calls to other hosts' services.
  const notForOthers = FAMILIES.flatMap(({ ip }) =>
    [
      `ct original ${ip} daddr ${ip === "ip" ? guard.vip4 : guard.vip6} return`,
      `meta l4proto { tcp, udp } ct original ${ip} daddr . meta l4proto . ct original proto-dst @endpoints_${ip} return`,
    ].map((text) => rule(text, "not redirected")),
  );
  const forwardedDatagram = 'ct status dnat iif != "lo" udp dport @udp_ports ct direction original';
  // Other packets from a device reach conntrack only later, so they count as invalid.
  const again = 'ct state new,established,related,untracked iif != "lo" jump tproxy_again';
  const behindBridge = [
    { name: "tproxy_again", hook: "", rules: [rule(later, ""), untracked] },
    { ...SHARED.first, rules: [rule(again, "bridged uplink")] },
  ];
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
        label,
        ...pinDestination(rule),
      ],
    },
    { name: "forwarded", hook: "", rules: [...skipConflicts, ...notForOthers, label] },
    {
      name: "forwarded_udp",
      hook: "",
      rules: [
        rule("fib daddr type != local return", ""),
        ...skipConflicts,
        ...notForOthers,
        ...FAMILIES.map(({ ip }) => rule(`update @forwarded_${ip} { ${forwardedKey(ip)} }`, "")),
        ...FAMILIES.map(({ ip }) =>
          rule(`meta l4proto udp ${tproxyPast(ip, inbound, "reply proto-src")} accept`, "no NAT"),
        ),
        rule("drop", "no agent"),
      ],
    },
    ...(guard.hasBridges ? behindBridge : []),
    {
      ...SHARED.afterNat,
      rules: [
        rule(`${FORWARDED} iif != "lo" jump forwarded`, ""),
        rule(later, ""),
        untracked,
        ...(guard.hasUdp ? [rule(`${forwardedDatagram} jump forwarded_udp`, "")] : []),
      ],
    },
  ];
}

/**
 * Translates such a connection to its own destination, so that no other NAT chain can change it.
 */
const pinDestination = (rule: MakeRule): string[] =>
  FAMILIES.map(({ ip, version }) =>
    rule(`meta nfproto ${version} ct label ${TPROXY_LABEL} dnat ${ip} to ${ip} daddr`, "no NAT"),
  );

/**
 * The agent passes a forwarded datagram on with the client's address and port, and the app replies
 * directly. In the default zone, the client's entry has that reply, so NAT would change the port.
 */
export const forwardedZones = ({ guard }: RedirectPlan): string[] =>
  FAMILIES.map(
    ({ ip }) =>
      `${forwardedKey(ip)} @forwarded_${ip} meta skuid ${guard.agentUid} meta mark 0 ct zone set ${APP_ZONE}`,
  );

/** For a local program's SYN, which the chain `tproxy_in` then passes to the agent. */
export const allowForwarded = (rule: MakeRule): string[] => [
  rule(`${FORWARDED} jump forwarded`, ""),
  rule(`ct label ${TPROXY_LABEL} fib daddr type local return`, "TPROXY"),
];

export const allowTproxied = (rule: MakeRule): string[] =>
  [`ct label ${TPROXY_LABEL}`, "meta l4proto tcp ct state untracked"].map((given) =>
    rule(`${given} socket transparent 1 return`, "TPROXY"),
  );

/** For packets that have passed the host's firewall. */
export const ADMIT = `${SYN_BIT} ct label ${TPROXY_LABEL} ${OPENS} jump admit`;
export const admit = (rule: MakeRule): string[] =>
  FAMILIES.map(({ ip }) => rule(`add @admitted_${ip} { ${admittedKey(ip)} }`, "admitted"));
