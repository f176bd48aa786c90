// The guard's nftables rules (docs/design/redirect.md). The guard rejects packets that the redirect should have
// captured but did not, regardless of the state of conntrack and the NAT chains. It therefore
// checks the packet itself: a redirected packet already has the agent's port when the guard sees
// it. The rules are static; only the elements of their sets change.

import {
  APP_MARK,
  APP_ZONE,
  DNS_MARK,
  PUBLISHED_MARK,
  PUBLISHED_MASK,
  REFUSED_MARK,
  REPLY_MARK,
  REPLY_PRIORITY,
  RESERVED_CALLER,
  UDP_MARK,
  UDP_MASK,
  UNREACHABLE_MARK,
} from "#agent/os/sys/marks.ts";
import { nftChains, nftElements, portsText } from "#agent/redirect/backends/nft.ts";
import { hookDifferences } from "#agent/redirect/backends/nft-hooks.ts";
import { type TableView, unplannedSets } from "#agent/redirect/backends/nft-kernel.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { CALLERS_MAX, CALLERS_SECONDS, hex } from "#agent/redirect/plan/rules.ts";
import { comment, readStamp } from "#agent/redirect/plan/stamp.ts";
import { ANTI_SPOOFING, antiSpoofingChains, antiSpoofingSets } from "./anti-spoofing.ts";
import { blockedContainerChains, blockedContainerSets } from "./blocked-containers.ts";
import {
  type GuardChain,
  joinChains,
  type MakeRule,
  OPENS,
  priority,
  SHARED,
  selectedChains,
} from "./chain.ts";
import { closedContainerChains, closedContainerSets, keptContainers } from "./closed-containers.ts";
import { defaultDenyChains } from "./default-deny.ts";
import { dnsCaptureChains, dnsCaptureSets } from "./dns.ts";
import { dynamicChains, dynamicSets } from "./dynamic-ports.ts";
import { earlyDemuxChains, RESTORE_PORT } from "./early-demux.ts";
import {
  checkContainers,
  checkLocal,
  connectionSets,
  egressChains,
  misroutedChains,
  passAgent,
  passOlder,
  passUndeclared,
} from "./egress.ts";
import { FIREWALL_PROBES, firewallProbeChains } from "./firewall-probes.ts";
import { foreignMarkChains } from "./foreign-marks.ts";
import { GUARD_PRIORITY, origDstChains, TO_ORIG_DST, TO_REDIRECTED_DST } from "./host-firewall.ts";
import { NOTIFY_QUOTA, rejectChain } from "./reject.ts";
import {
  allowForwarded,
  allowTproxied,
  FIRST_OF_CLIENT,
  forwardedZones,
  TPROXY_SETS,
  tproxyChains,
  tproxyClientSets,
} from "./tproxy.ts";
import { discardChains } from "./udp-discard.ts";
import { MASQUERADED_SET, masqueradeChains } from "./udp-masquerade.ts";
import {
  CHECK_OTHER_PORTS,
  CHECK_PUBLISHED,
  fromMemberHosts,
  MEMBER_SETS,
  MESH_DATAGRAMS,
  memberHostSets,
  OTHER_PORT_DATAGRAMS,
  otherPortsChain,
  publishedRepliesChain,
  publishedSets,
} from "./udp-replies.ts";
import { sessionChains } from "./udp-sessions.ts";

/**
 * The forms of the guard table:
 *   owned  belongs to the process that created it (`flags owner`, Linux 5.12), so `nft flush ruleset` does not remove it
 *   copy   a backup in case that process dies; checks inbound connections only at their first tracked packet
 *   plain  replaces both if the kernel or nft does not support owned tables
 */
export type GuardForm = "owned" | "copy" | "plain";

export const GUARD_TABLE: Record<GuardForm, string> = {
  owned: "inet ironmesh_guard",
  copy: "inet ironmesh_guard_copy",
  plain: "inet ironmesh_guard",
};

/**
 * The size of an atomic pipe write (PIPE_BUF), because the owner process reads its commands from a
 * pipe. Only the rules themselves, which must change in one command, are longer.
 */
export const COMMAND_BYTES_MAX = 4_096;

export const GUARD_SETS = {
  tcp_ports: "type inet_service;",
  udp_ports: "type inet_service;",
  strict_udp_ports: "type inet_service;",
  broadcast_ports: "type inet_service;",
  unpublished_udp_ports: "type inet_service;",
  open_task_ports: "type inet_service;",
  closed_task_ports: "type inet_service;",
  endpoints_ip: "type ipv4_addr . inet_proto . inet_service; size 65536;",
  endpoints_ip6: "type ipv6_addr . inet_proto . inet_service; size 65536;",
  conflicts_ip: "type ipv4_addr . inet_proto . inet_service;",
  conflicts_ip6: "type ipv6_addr . inet_proto . inet_service;",
  ...TPROXY_SETS,
} as const;
export type GuardSet = keyof typeof GUARD_SETS;

/**
 * Recently rejected clients, by address and dialled port, for the agent's log. A full set evicts
 * nothing, and the guard still rejects.
 */
export const REFUSED_SETS = {
  refused_ip: "type ipv4_addr . inet_service;",
  refused_ip6: "type ipv6_addr . inet_service;",
} as const;
/**
 * The clients on whose behalf the agent sends datagrams to apps. The redirect routes the replies
 * back to the agent. Without its rules they would leave in plaintext.
 */
const CALLER_SETS = {
  clients_ip: "type ipv4_addr . inet_service;",
  clients_ip6: "type ipv6_addr . inet_service;",
  ...MEMBER_SETS,
} as const;

/** Lifetime of an entry in REFUSED_SETS. */
export const REFUSED_SECONDS = 3_600;
const REFUSED_MAX = 1_024;

/**
 * Conntrack label (one of 128) on connections to a declared port of this host, set before any
 * program's NAT rules. After those rules, a container's published port has a different address and
 * port.
 */
export const DECLARED_LABEL = 97;

/** The copy runs right after the redirect, before the connection is confirmed in conntrack. */
const HOOKS: Record<GuardForm, readonly [input: string, output: string]> = {
  owned: hooksOf("filter", GUARD_PRIORITY),
  plain: hooksOf("filter", GUARD_PRIORITY),
  copy: hooksOf("nat", { input: 99, output: -99 }),
};

const { beforeInput, skip } = FIREWALL_PROBES;
const PROBE_RULES: Record<GuardForm, string> = {
  owned: beforeInput,
  plain: beforeInput,
  copy: skip,
};

const FORWARD_HOOK = "type filter hook forward priority -1; policy accept;";

function hooksOf(type: string, priorities: typeof GUARD_PRIORITY): [string, string] {
  const text = (hook: "input" | "output"): string =>
    `type ${type} hook ${hook} priority ${priorities[hook]}; policy accept;`;
  return [text("input"), text("output")];
}

type Part = (plan: RedirectPlan, rule: MakeRule, form: GuardForm) => readonly GuardChain[];
const ALL: readonly GuardForm[] = ["owned", "plain", "copy"];
const MAIN: readonly GuardForm[] = ["owned", "plain"];

/** The parts of the guard. A part follows those that it calls, and shared chains keep this order. */
const GUARD_PARTS: readonly (readonly [forms: readonly GuardForm[], chains: Part])[] = [
  [MAIN, (_, rule) => [{ ...SHARED.afterNat, rules: [passUndeclared(rule)] }]],
  [MAIN, antiSpoofingChains],
  [MAIN, blockedContainerChains],
  [MAIN, origDstChains],
  [MAIN, (_, rule) => firewallProbeChains(rule)],
  [ALL, (_, rule) => [unknownFlowDropChain(rule), rejectChain(rule)]],
  [ALL, (plan, rule, form) => egressChains(plan, rule, form !== "copy")],
  [ALL, refusalChains],
  [ALL, dynamicChains],
  [ALL, defaultDenyChains],
  [ALL, closedContainerChains],
  [ALL, localChains],
  [["copy"], copyEgressChains],
  [MAIN, unknownFlowChains],
  [MAIN, misroutedChains],
  [["owned"], zoneChains],
  // Before the UDP chains, which would discard a query that has no mark yet.
  [["owned"], dnsCaptureChains],
  [ALL, (plan, rule, form) => udpRules(plan, rule, form)?.chains ?? []],
  [ALL, callUdpBeforeNat],
  [ALL, (plan, rule) => (plan.resolvers.length > 0 ? [dnsChain(rule)] : [])],
  [MAIN, containerChains],
  [MAIN, (plan, rule) => tproxyChains(plan, rule, conflictRules(plan, rule, "return"))],
  [MAIN, earlyDemuxChains],
  [MAIN, masqueradeChains],
  [MAIN, foreignMarkChains],
  [MAIN, bridgedChains],
  [["owned"], (plan, rule) => sessionChains(plan, rule, conflictRules(plan, rule, "return"))],
  [ALL, inboundChains],
  [ALL, inboundUdpChains],
  [ALL, baseChains],
];

export function guardChains(plan: RedirectPlan, form: GuardForm): GuardChain[] {
  const rule = (text: string, why: string): string =>
    `${text} comment "${comment(`${form} ${text}`, why)}"`;
  return joinChains(
    GUARD_PARTS.flatMap(([forms, chains]) =>
      forms.includes(form) ? chains(plan, rule, form) : [],
    ),
  );
}

const toRedirectedDst = (rule: MakeRule, form: GuardForm): string[] =>
  form === "copy" ? [] : [rule(TO_REDIRECTED_DST, "")];

function refusalChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const rules = [rule("tcp flags & syn == 0 goto unlisted", ""), rule("goto reject_packet", "")];
  return [{ name: "refuse", hook: "", rules }, ...conflictChain(plan, rule)];
}

function inboundUdpChains(plan: RedirectPlan, rule: MakeRule, form: GuardForm): GuardChain[] {
  const checks = [
    ...conflictRules(plan, rule, "goto port_conflict"),
    ...(form === "copy" ? [] : ANTI_SPOOFING.toAgent.map((text) => rule(text, ""))),
    ...(plan.resolvers.length > 0 ? [rule(NAMES, "dns")] : []),
    ...(udpRules(plan, rule, form)?.input ?? []),
  ];
  const selectors = arrivingDatagrams(plan).map((match) => rule(`${match} goto inbound_udp`, ""));
  return [
    { name: "inbound_udp", hook: "", rules: checks },
    { name: "udp_arrived", hook: "", rules: [rule(PROBE_RULES[form], ""), ...selectors] },
  ];
}

/** Checks the SYNs that arrive. */
function inboundChains(plan: RedirectPlan, rule: MakeRule, form: GuardForm): GuardChain[] {
  const first = [rule(PROBE_RULES[form], ""), ...toRedirectedDst(rule, form)];
  const conflicts = conflictRules(plan, rule, "goto port_conflict");
  const declared = ["th dport @tcp_ports", ...toVirtualIps(plan)];
  return [
    {
      name: "inbound_declared",
      hook: "",
      rules: [...allowTproxied(rule), rule("goto refuse", "")],
    },
    {
      name: "inbound",
      hook: "",
      rules: [
        ...first,
        // Only then do loopback's SYNs enter this chain.
        ...(conflicts.length > 0
          ? [...conflicts, rule('iif "lo" return', "checked on output")]
          : []),
        ...declared.map((match) => rule(`${match} goto inbound_declared`, "not redirected")),
      ],
    },
  ];
}

/** The DNS capture and udp-discard.ts fill that chain. */
function callUdpBeforeNat(plan: RedirectPlan, rule: MakeRule, form: GuardForm): GuardChain[] {
  const isFilled =
    (form === "owned" && plan.resolvers.length > 0) || (form !== "copy" && plan.guard.hasUdp);
  const call = rule(`meta l4proto udp jump ${SHARED.udpBeforeNat.name}`, "");
  return isFilled ? [{ ...SHARED.beforeNat, rules: [call] }] : [];
}

/** Matches of the datagrams that the chain `inbound_udp` can reject or change. */
const arrivingDatagrams = ({ guard }: RedirectPlan): string[] => [
  'iif "lo"',
  ...(guard.hasUdp ? ["udp dport @udp_ports", ...toVirtualIps({ guard })] : []),
  ...(guard.portConflicts.length > 0 ? CONFLICTS : []),
];

/** The chains that see a packet after NAT, and before the host's firewall. */
function baseChains(plan: RedirectPlan, rule: MakeRule, form: GuardForm): GuardChain[] {
  const udpOutput = udpRules(plan, rule, form)?.output ?? [];
  const [input, output] = HOOKS[form];
  // Loopback traffic was already checked on output, except for the sockets of port conflicts.
  const arrives = plan.guard.portConflicts.length === 0 ? `${OPENS} iif != "lo"` : OPENS;
  const inbound = [
    rule(`${arrives} jump inbound`, ""),
    rule("meta l4proto udp goto udp_arrived", ""),
  ];
  const outbound = [rule(`${OPENS} jump local`, ""), ...udpOutput];
  if (form === "copy") {
    // The kernel runs NAT chains only while something on the host uses conntrack. After a flush
    // this rule may be the only user.
    const keep = rule("ct state established return", "keeps conntrack");
    return [
      { name: "hook_out", hook: output, rules: [keep, ...outbound] },
      { name: "hook_in", hook: input, rules: inbound },
    ];
  }
  const anyDevice = [rule(UNKNOWN_FLOW, ""), rule(TO_ORIG_DST.output, "")];
  outbound.push(
    rule('oif "lo" goto loopback_out', ""),
    passAgent(rule),
    checkLocal(rule),
    ...anyDevice,
  );
  return [
    { name: "loopback_out", hook: "", rules: [...anyDevice, rule(ANTI_SPOOFING.output, "")] },
    { name: "hook_out", hook: output, rules: [passUndeclared(rule), ...outbound] },
    {
      name: "hook_in",
      hook: input,
      rules: [rule(RESTORE_PORT, ""), ...inbound, rule(TO_ORIG_DST.input, "")],
    },
  ];
}

/**
 * Repeats the redirect's conntrack zone rules (plan/dials.ts, plan/published-ports.ts), because
 * open connections need them for every packet. After a flush, a packet from the agent to an app
 * would start a second entry in the default zone. Its reply tuple is taken, so NAT would change the
 * source port, and the app's host would send a reset.
 */
function zoneChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const chain = (name: string, rules: readonly string[], hook = ""): GuardChain => ({
    name,
    hook,
    rules: rules.map((text) => rule(text, "conntrack zones")),
  });
  const marked = [
    `meta mark ${hex(APP_MARK)} meta l4proto tcp ct original zone set ${APP_ZONE} return`,
    `meta mark ${hex(APP_MARK)} meta l4proto udp ct zone set ${APP_ZONE}`,
    `meta mark & ${hex(PUBLISHED_MASK)} == ${hex(PUBLISHED_MARK)} ct original zone set ${APP_ZONE}`,
  ];
  const { hasUdp, vip4, vip6 } = plan.guard;
  const hasDns = plan.resolvers.length > 0;
  return [
    chain("marked_zones", marked),
    ...(hasDns
      ? [
          chain(
            "dns_zones",
            keepTracked(plan, (ip) => `@resolvers_${ip}`),
          ),
        ]
      : []),
    ...(hasUdp ? [chain("udp_zones", [...forwardedZones(plan), ...replyZones(plan)])] : []),
    chain(
      "app_zone",
      [
        ...(hasUdp ? ["meta l4proto udp jump udp_zones"] : []),
        "meta mark != 0 goto marked_zones",
        ...keepTracked(plan, (ip) => (ip === "ip" ? vip4 : vip6)),
        ...(hasDns ? ["th dport 53 goto dns_zones"] : []),
      ],
      "type filter hook output priority -302; policy accept;",
    ),
  ];
}

/**
 * An app's reply joins the zone of the agent's datagram. It would otherwise count as a new outgoing
 * flow, which a firewall may drop.
 */
const replyZones = ({ families, guard }: RedirectPlan): string[] =>
  families.map(
    (ip) =>
      `udp sport @udp_ports ${ip} daddr . th dport @clients_${ip} meta skuid != ${guard.agentUid} ct zone set ${APP_ZONE}`,
  );

/** A zone overrides a later NOTRACK rule. The redirect of these connections needs conntrack. */
const keepTracked = ({ families, guard }: RedirectPlan, to: (ip: string) => string): string[] =>
  families.map(
    (ip) => `${ip} daddr ${to(ip)} meta l4proto tcp meta skuid != ${guard.agentUid} ct zone set 0`,
  );

/**
 * With br_netfilter, containers' datagrams need chains that run earlier than iptables can
 * (planBridged() in plan/udp.ts). The guard therefore holds them for that backend.
 */
function bridgedChains({ backend, chains, families }: RedirectPlan): GuardChain[] {
  if (backend === "nft") return [];
  const bridged = chains.filter(({ table }) => table === "first");
  return nftChains({ families, chains: bridged }).map(({ name, type, lines }) => ({
    name,
    hook: type,
    rules: lines,
  }));
}

/**
 * Conntrack label on UDP flows that the agent has replied to. If the program has closed its socket,
 * a late reply causes an ICMP error from the host or container. That error would go to the server's
 * host and quote the reply in plaintext.
 */
const REPLIED_LABEL = 99;
/** Uses only protocol names built into nft, because minimal hosts have no /etc/protocols. */
const ICMP = "meta l4proto { icmp, icmpv6 }";
const DROP_QUOTING_ICMP = `${ICMP} ct label ${REPLIED_LABEL} drop`;
/** Matches no replies. The label outlasts the port's declaration. For `udp dport`, see publishedRepliesChain(). */
const LABELLED_DATAGRAM = `udp dport != 0 ct label ${DECLARED_LABEL} ct direction original ct original proto-dst @udp_ports goto refuse`;

const NAMES = `meta l4proto udp iif "lo" th dport 53 meta mark ${hex(DNS_MARK)} goto dns`;

/**
 * Only the agent receives traffic for a virtual IP. These addresses are local, so a packet that
 * missed the redirect would reach a wildcard socket on the same port.
 * `match` extends the address match.
 */
const refuseVirtualIps = (
  plan: RedirectPlan,
  rule: MakeRule,
  match = (toVip: string) => toVip,
): string[] =>
  toVirtualIps(plan).map((toVip) => rule(`${match(toVip)} goto refuse`, "virtual IPs"));
const toVirtualIps = ({ guard }: Pick<RedirectPlan, "guard">): string[] => [
  `ip daddr ${guard.vip4}`,
  `ip6 daddr ${guard.vip6}`,
];

/** A container runtime translates such a packet too, if it publishes the same port. */
const refuseForwardedVirtualIps = (plan: RedirectPlan, rule: MakeRule): string[] =>
  [OPENS, "meta l4proto udp ct state new"].flatMap((match) =>
    refuseVirtualIps(plan, rule, (toVip) => `${match} ct original ${toVip}`),
  );

/**
 * Matches port conflicts: addresses where another program listens on a workload's port. Older
 * kernels lack these expressions, so the rules exist only when needed.
 */
const conflictRules = ({ guard }: RedirectPlan, rule: MakeRule, verdict: string): string[] =>
  guard.portConflicts.length === 0 ? [] : CONFLICTS.map((match) => rule(`${match} ${verdict}`, ""));
const CONFLICTS = ["ip", "ip6"].map(
  (ip) => `${ip} daddr . meta l4proto . th dport @conflicts_${ip}`,
);

/**
 * If the other program's socket is gone, the workload's wildcard socket may now receive there. The
 * kernel sees that before the agent does.
 */
const conflictChain = ({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] =>
  guard.portConflicts.length === 0
    ? []
    : [
        {
          name: "port_conflict",
          hook: "",
          rules: [
            rule("socket wildcard 0 return", "another program"),
            rule(`${OPENS} goto refuse`, ""),
            rule("meta l4proto udp goto refuse", ""),
          ],
        },
      ];

/**
 * Drops queries while the DNS lease of a dead agent is still active. A client retries a dropped
 * query, but not a rejected one.
 */
const dnsChain = (rule: MakeRule): GuardChain => ({
  name: "dns",
  hook: "",
  rules: [rule("socket transparent 1 return", "the agent replies"), rule("drop", "no agent")],
});

/** Traffic that the host only forwards for others gets no label. These rules return, so they come last. */
function containerChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const { guard } = plan;
  const labels = [
    ...conflictRules(plan, rule, "return"),
    ...(guard.hasUdp ? ["tcp", "udp"] : ["tcp"]).map((protocol) =>
      rule(
        `${protocol} dport @${protocol}_ports fib daddr type local ct label set ${DECLARED_LABEL}`,
        "workloads",
      ),
    ),
  ];
  return [
    {
      ...SHARED.newOut,
      rules: [rule(`meta skuid ${guard.agentUid} return`, "the agent itself"), ...labels],
    },
    {
      ...SHARED.newIn,
      rules: [rule(FIRST_OF_CLIENT, ""), ...labels],
    },
    {
      name: "hook_forward",
      hook: FORWARD_HOOK,
      rules: [
        rule(`${OPENS} ct label ${DECLARED_LABEL} goto refuse`, "containers"),
        ...(guard.hasUdp
          ? [
              rule(LABELLED_DATAGRAM, "containers"),
              rule(DROP_QUOTING_ICMP, "quotes a reply"),
              rule(CHECK_PUBLISHED.forward, ""),
            ]
          : []),
        ...refuseForwardedVirtualIps(plan, rule),
        checkContainers(rule),
      ],
    },
  ];
}

/** Mid-connection packets without a conntrack entry, which are not redirected. */
const UNKNOWN_FLOW = "ct state new,invalid tcp flags & syn == 0 jump unknown_flow";

/**
 * Keeps such packets from loopback too, where the kernel would answer them with a reset. The agent
 * restores the conntrack entry (conntrack-restore.ts), and the sender retransmits.
 */
function unknownFlowChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  // Omits the last listener, which serves other hosts. Their sockets cannot be found here.
  const listeners = portsText(guard.listenerPorts.slice(0, -1));
  return [
    {
      name: "unknown_flow",
      hook: "",
      rules: [
        // This includes the agent's resets, which cannot reach their client. The agent then resets
        // the client's socket itself.
        rule(`tcp sport ${listeners} goto unknown_flow_drop`, "the agent"),
        rule("tcp flags & rst == rst return", "carries no data"),
        rule(`meta mark ${hex(APP_MARK)} return`, "between agent and app"),
        rule(`ip daddr ${RESERVED_CALLER.ip} return`, "app to agent"),
        rule(`ip6 daddr ${RESERVED_CALLER.ip6} return`, "app to agent"),
        ...passOlder(rule),
        rule("goto local", ""),
      ],
    },
  ];
}

const unknownFlowDropChain = (rule: MakeRule): GuardChain => ({
  name: "unknown_flow_drop",
  hook: "",
  rules: [
    rule("counter name unknown_flow", ""),
    rule(`quota name ${NOTIFY_QUOTA}`, "wakes the agent"),
    rule("drop", ""),
  ],
});

/** Checks local programs' SYNs, and their packets that have no conntrack entry. */
function localChains(plan: RedirectPlan, rule: MakeRule, form: GuardForm): GuardChain[] {
  const { guard } = plan;
  const container = `ct label ${DECLARED_LABEL} tcp dport != ${portsText(guard.listenerPorts)} goto refuse`;
  const marked = [
    rule(
      `meta mark ${hex(UNREACHABLE_MARK)} ${OPENS} reject with icmpx type host-unreachable`,
      "destination host is unreachable",
    ),
    // If the host's own rules rejected this SYN, the kernel would send no ICMP error for it.
    rule(`meta mark ${hex(REFUSED_MARK)} ${OPENS} reject with tcp reset`, "no listener"),
    // An app's socket for a connection from the agent inherits the agent's mark. Once disconnected
    // (connect(2), AF_UNSPEC), it could reach any port of this host through a non-local address.
    rule(`meta mark ${hex(APP_MARK)} ${OPENS} goto refuse`, "reused app socket"),
  ];
  const declared = [
    "th dport @tcp_ports fib daddr type local",
    ...TO_ENDPOINTS,
    ...toVirtualIps(plan),
  ];
  return [
    { name: "local_marked", hook: "", rules: marked },
    {
      name: "local_declared",
      hook: "",
      rules: [...(form === "copy" ? [] : allowForwarded(rule)), rule("goto refuse", "")],
    },
    {
      name: "local",
      hook: "",
      rules: [
        ...toRedirectedDst(rule, form),
        rule(`meta skuid ${guard.agentUid} return`, "the agent itself"),
        rule("meta mark != 0 jump local_marked", ""),
        ...conflictRules(plan, rule, "return"),
        ...(form === "copy" ? [] : [rule(container, "containers")]),
        ...declared.map((match) => rule(`${match} goto local_declared`, "not redirected")),
      ],
    },
  ];
}

const TO_ENDPOINTS = ["ip", "ip6"].map(
  (ip) => `${ip} daddr . meta l4proto . th dport @endpoints_${ip}`,
);

/** Matches an app's reply to a client of the agent, if the redirect has not marked it. */
const unmarkedReplies = ({ families }: RedirectPlan): string[] =>
  families.map(
    (ip) =>
      `udp sport @udp_ports meta mark != ${hex(APP_MARK)} ${ip} daddr . th dport @clients_${ip}`,
  );

function replyRules(plan: RedirectPlan, rule: MakeRule): string[] {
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

/**
 * Filter chains are needed, because only first packets pass a NAT chain. `egress_out` runs after
 * the owned table has put the agent's address back into redirected packets (host-firewall.ts).
 */
function copyEgressChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  return [
    ...(plan.guard.hasUdp
      ? selectedChains(
          "egress_udp",
          [...MESH_DATAGRAMS, ...OTHER_PORT_DATAGRAMS],
          [...replyRules(plan, rule), rule(CHECK_OTHER_PORTS, "")],
          rule,
        )
      : []),
    {
      name: "egress_out",
      hook: "type filter hook output priority 99; policy accept;",
      rules: [
        passUndeclared(rule),
        ...(plan.guard.hasUdp ? [rule("meta l4proto udp goto egress_udp", "")] : []),
        rule('oif "lo" return', ""),
        passAgent(rule),
        checkLocal(rule),
      ],
    },
    {
      name: "egress_forward",
      hook: FORWARD_HOOK,
      rules: [
        ...(plan.guard.hasUdp ? [rule(CHECK_PUBLISHED.forward, "")] : []),
        ...refuseForwardedVirtualIps(plan, rule),
        checkContainers(rule),
      ],
    },
  ];
}

/**
 * Redirected datagrams keep their port. They are recognized by their mark on output, and by their
 * transparent socket on input.
 */
function udpRules(
  plan: RedirectPlan,
  rule: MakeRule,
  form: GuardForm,
): { chains: GuardChain[]; output: string[]; input: string[] } | undefined {
  const { guard, resolvers } = plan;
  if (!guard.hasUdp) return undefined;
  const marked = `meta mark & ${hex(UDP_MASK)} == ${hex(UDP_MARK)}`;
  const allowed = [
    rule(`meta skuid ${guard.agentUid} return`, "the agent itself"),
    ...conflictRules(plan, rule, "return"),
    rule(`${marked} return`, "redirected"),
    // A user's tools may set marks (mtr, ping -m), so this mark is accepted only where the chain
    // `dns` checks again.
    ...(resolvers.length > 0
      ? [rule(`th dport 53 meta mark ${hex(DNS_MARK)} return`, "redirected DNS")]
      : []),
  ];
  const sent = [
    ...(form === "copy"
      ? []
      : [
          ...replyRules(plan, rule),
          rule(`meta mark ${hex(REPLY_MARK)} ct label set ${REPLIED_LABEL}`, "replies to programs"),
          rule(ANTI_SPOOFING.output, ""),
        ]),
    ...allowed,
    ...(form === "copy" ? [] : [rule(LABELLED_DATAGRAM, "containers")]),
    ...DECLARED_DATAGRAMS.map((match) => rule(`${match} goto refuse`, "not redirected")),
    // `oif` is still the device of the address before NAT.
    rule("ct status dnat fib daddr type unicast return", "translated to another host"),
    rule(`${OVER_LOOPBACK} goto refuse`, "not redirected"),
  ];
  // The copy does not see loopback datagrams arrive, so it cannot discard them there.
  const declared = [...DECLARED_DATAGRAMS, OVER_LOOPBACK];
  const discard = { allowed, replies: unmarkedReplies(plan), declared };
  const arrived = [
    rule("socket transparent 1 return", "redirected"),
    rule(`iif "lo" ${priority(REPLY_PRIORITY)} return`, "replies to programs"),
    rule(`iif "lo" ${marked} goto refuse`, "half of the redirect is gone"),
    rule('iif "lo" return', "checked on output"),
    ...fromMemberHosts(plan).map((match) => rule(`${match} goto refuse`, "no reply")),
    rule("ct direction reply return", "replies to workloads"),
    rule("udp dport @broadcast_ports fib daddr type { broadcast, multicast } return", "no policy"),
    rule("udp dport @udp_ports goto refuse", "workloads"),
    ...refuseVirtualIps(plan, rule),
  ];
  const icmp = [
    rule(`${ICMP} meta skuid ${guard.agentUid} return`, "the agent reports a closed port"),
    rule(DROP_QUOTING_ICMP, "quotes a reply"),
  ];
  return {
    chains: [
      publishedRepliesChain(plan, rule),
      reassemblyChain(marked, rule),
      ...selectedChains(
        "udp_out",
        ['oif "lo"', ...MESH_DATAGRAMS, `ct label ${DECLARED_LABEL}`],
        sent,
        rule,
      ),
      { name: "udp_in", hook: "", rules: arrived },
      ...(form === "copy"
        ? [otherPortsChain(plan, rule, "drop")]
        : [...discardChains(plan, discard, rule), { name: "icmp_out", hook: "", rules: icmp }]),
    ],
    output: [
      rule("meta l4proto udp goto udp_out", ""),
      ...(form === "copy" ? [] : [rule("meta l4proto != tcp goto icmp_out", "")]),
    ],
    input: [rule("meta l4proto udp goto udp_in", "")],
  };
}

/**
 * A loopback route may have the path's MTU (agent/os/udp/loopback-mtu.ts), and TPROXY needs whole
 * datagrams. Netfilter reassembles those that a NOTRACK rule has matched only if they get a zone.
 */
const reassemblyChain = (marked: string, rule: MakeRule): GuardChain => ({
  ...SHARED.beforeDefrag,
  rules: [rule(`${marked} ip frag-off & 0x3fff != 0 ct state untracked ct zone set 0`, "")],
});

/** Open connections need these base chains to pass the host's firewall (host-firewall.ts). */
const REWRITING_CHAINS = ["hook_in", "hook_out", "orig_dst_in_end", "orig_dst_out_end"];

/**
 * Recreates the guard with empty sets. The first line replaces REWRITING_CHAINS atomically, and the
 * later lines add the other base chains. The copy protects meanwhile.
 */
function skeleton(plan: RedirectPlan, form: GuardForm, exists: boolean): string[] {
  const table = GUARD_TABLE[form];
  const flags = form === "owned" ? ["flags owner"] : [];
  // A chain must be declared before another one refers to it.
  const chains = guardChains(plan, form);
  const isEntered = ({ name, hook }: GuardChain): boolean =>
    hook !== "" && !REWRITING_CHAINS.includes(name);
  const textOf = ({ name, hook, rules }: GuardChain): string =>
    `chain ${name} { ${hook} ${rules.join("; ")}; }`;
  const called = [
    ...[
      "counter refused { }",
      "counter unknown_flow { }",
      `quota ${NOTIFY_QUOTA} { over 1 bytes }`,
    ],
    ...Object.entries(GUARD_SETS).map(([name, type]) => `set ${name} { ${type} }`),
    ...Object.entries(REFUSED_SETS).map(
      ([name, type]) =>
        `set ${name} { ${type} size ${REFUSED_MAX}; flags dynamic,timeout; timeout ${REFUSED_SECONDS}s; }`,
    ),
    ...Object.entries(CALLER_SETS).map(
      ([name, type]) =>
        `set ${name} { ${type} size ${CALLERS_MAX}; flags dynamic,timeout; timeout ${CALLERS_SECONDS}s; }`,
    ),
    ...tproxyClientSets(),
    ...(form === "copy" ? [] : [...antiSpoofingSets(), ...blockedContainerSets(), MASQUERADED_SET]),
    ...memberHostSets(),
    ...publishedSets(),
    ...connectionSets(),
    ...closedContainerSets(),
    ...dynamicSets(plan),
    ...(form === "owned" ? dnsCaptureSets(plan) : []),
    ...chains.filter((chain) => !isEntered(chain)).map(textOf),
  ];
  const entered = chains.filter(isEntered).map(textOf);
  return [
    `${exists ? `delete table ${table}; ` : ""}table ${table} { ${[...flags, ...called].join("; ")}; }`,
    ...batchesOf(entered, 64).map(
      (some) => `table ${table} { ${[...flags, ...some].join("; ")}; }`,
    ),
  ];
}

function hasSkeleton(plan: RedirectPlan, form: GuardForm, view: TableView | undefined): boolean {
  const planned = guardChains(plan, form);
  return (
    view !== undefined &&
    unplannedSets(skeleton(plan, form, false).join(), view).length === 0 &&
    view.chains.size === planned.length &&
    hookDifferences(GUARD_TABLE[form], planned, view).length === 0 &&
    planned.every(
      ({ name, rules }) => view.chains.get(name)?.join() === rules.map(readStamp).join(),
    )
  );
}

function plannedElements(plan: RedirectPlan): Record<GuardSet, readonly string[]> {
  return {
    tcp_ports: plan.guard.tcpPorts.map((port) => `${port}`),
    udp_ports: plan.guard.udpPorts.map((port) => `${port}`),
    strict_udp_ports: plan.guard.strictUdpPorts.map((port) => `${port}`),
    broadcast_ports: plan.guard.broadcastPorts.map((port) => `${port}`),
    unpublished_udp_ports: plan.guard.unpublishedUdpPorts.map((port) => `${port}`),
    open_task_ports: plan.guard.defaultDeny.tasks?.open.map(String) ?? [],
    closed_task_ports: plan.guard.defaultDeny.tasks?.closed.map(String) ?? [],
    endpoints_ip: nftElements(plan.endpoints, false),
    endpoints_ip6: nftElements(plan.endpoints, true),
    conflicts_ip: nftElements(plan.guard.portConflicts, false),
    conflicts_ip6: nftElements(plan.guard.portConflicts, true),
    tproxy_ports: plan.guard.tproxyPorts.map((port) => `${port}`),
    bridges: plan.guard.containerBridges,
  };
}

/** A change of the list of older connections, as set elements (older-connections.ts). */
export interface OlderChange {
  readonly open: readonly string[];
  readonly ended: readonly string[];
}
export const NO_OLDER: OlderChange = { open: [], ended: [] };

export const olderCommands = ({ open, ended }: OlderChange, form: GuardForm): string[] =>
  [false, true].flatMap((isIpv6) => {
    const set = `element ${GUARD_TABLE[form]} ${isIpv6 ? "older_ip6" : "older_ip"}`;
    const ofFamily = (some: readonly string[]): string[] =>
      some.filter((one) => one.includes(":") === isIpv6);
    // nft fails to delete a missing element, so it is added first.
    return [
      ...linesOf(`add ${set}`, ofFamily(ended)),
      ...linesOf(`delete ${set}`, ofFamily(ended)),
      ...linesOf(`add ${set}`, ofFamily(open)),
    ];
  });

/**
 * The commands that turn `view` into the plan; empty if they match. Every line except the skeleton
 * fits COMMAND_BYTES_MAX. The kernel changes the list of older connections too, so that list is not
 * compared. `older` is written before any destination is added.
 */
export function guardCommands(
  plan: RedirectPlan,
  form: GuardForm,
  view: TableView | undefined,
  older = NO_OLDER,
): string[] {
  const isSkeletonCurrent = hasSkeleton(plan, form, view);
  const planned = plannedElements(plan);
  const elements = (Object.keys(GUARD_SETS) as GuardSet[]).flatMap((set) => {
    const now = (isSkeletonCurrent ? view?.sets.get(set) : undefined) ?? new Set<string>();
    const wanted = new Set(planned[set]);
    const missing = [...wanted].filter((one) => !now.has(one));
    const surplus = [...now].filter((one) => !wanted.has(one));
    const name = `element ${GUARD_TABLE[form]} ${set}`;
    // Quoted, because an interface may be called `bridge`, which is an nft keyword.
    const texts = (some: readonly string[]): readonly string[] =>
      set === "bridges" ? some.map((one) => `"${one}"`) : some;
    return [
      ...linesOf(`add ${name}`, texts(missing)),
      ...linesOf(`delete ${name}`, texts(surplus)),
    ];
  });
  const kept = keptContainers(view?.sets).flatMap(([set, some]) =>
    linesOf(`add element ${GUARD_TABLE[form]} ${set}`, some),
  );
  return [
    ...(isSkeletonCurrent ? [] : [...skeleton(plan, form, view !== undefined), ...kept]),
    ...(elements.some((line) => line.startsWith("add ")) ? olderCommands(older, form) : []),
    ...elements,
  ];
}

export const endpointCommands = (
  verb: "add" | "delete",
  endpoints: readonly AddressPort[],
  form: GuardForm,
): string[] =>
  ([false, true] as const).flatMap((isIpv6) => {
    const set = isIpv6 ? "endpoints_ip6" : "endpoints_ip";
    const elements = nftElements(endpoints, isIpv6);
    const lines = (word: string): string[] =>
      linesOf(`${word} element ${GUARD_TABLE[form]} ${set}`, elements);
    // nft fails to delete a missing element, so it is added first.
    return [...lines("add"), ...(verb === "delete" ? lines("delete") : [])];
  });

const linesOf = (command: string, elements: readonly string[]): string[] =>
  batchesOf(elements, command.length + 8).map((some) => `${command} { ${some.join(", ")} }`);

/** Splits `parts` so that each batch fits one command, with separators and `frameBytes` more. */
export function batchesOf(parts: readonly string[], frameBytes: number): string[][] {
  const batches: string[][] = [];
  let room = 0;
  for (const part of parts) {
    if (room < part.length + 2) {
      batches.push([]);
      room = COMMAND_BYTES_MAX - frameBytes;
    }
    batches.at(-1)?.push(part);
    room -= part.length + 2;
  }
  return batches;
}
