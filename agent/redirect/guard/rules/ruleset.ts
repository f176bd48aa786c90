// The guard's nftables rules (docs/design/redirect.md). The guard rejects packets that the redirect should have
// captured but did not, regardless of the state of conntrack and the NAT chains. It therefore
// checks the packet itself: a redirected packet already has the agent's port when the guard sees
// it. The rules are static; only the elements of their sets change.
//
// GUARD_PARTS lists every chain. A part, or a single rule, names the forms that have it, and
// test/golden/redirect/ shows each form whole.

import {
  APP_MARK,
  APP_ZONE,
  DNS_MARK,
  PUBLISHED_MARK,
  PUBLISHED_MASK,
  REFUSED_MARK,
  RESERVED_CALLER,
  UNREACHABLE_MARK,
} from "#agent/os/sys/marks.ts";
import { nftChains, portsText } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { comment } from "#agent/redirect/plan/stamp.ts";
import { ANTI_SPOOFING, antiSpoofingChains } from "./anti-spoofing.ts";
import { blockedContainerChains } from "./blocked-containers.ts";
import type { GuardForm } from "./chain.ts";
import {
  ALL,
  COPY,
  type GuardChain,
  joinChains,
  MAIN,
  type MakeRule,
  OPENS,
  OWNED,
  SHARED,
  selectedChains,
} from "./chain.ts";
import { closedContainerChains } from "./closed-containers.ts";
import { defaultDenyChains } from "./default-deny.ts";
import {
  CONFLICTS,
  conflictChain,
  conflictRules,
  refuseForwardedVirtualIps,
  TO_ENDPOINTS,
  toVirtualIps,
} from "./destinations.ts";
import { dnsCaptureChains } from "./dns.ts";
import { dynamicChains } from "./dynamic-ports.ts";
import { earlyDemuxChains, RESTORE_PORT } from "./early-demux.ts";
import {
  checkContainers,
  checkLocal,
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
import { DECLARED_LABEL } from "./table.ts";
import {
  allowForwarded,
  allowTproxied,
  FIRST_OF_CLIENT,
  forwardedZones,
  tproxyChains,
} from "./tproxy.ts";
import {
  callUdpBeforeNat,
  DROP_QUOTING_ICMP,
  LABELLED_DATAGRAM,
  replyRules,
  udpChains,
  udpDiscardChains,
} from "./udp.ts";
import { masqueradeChains } from "./udp-masquerade.ts";
import {
  CHECK_OTHER_PORTS,
  CHECK_PUBLISHED,
  MESH_DATAGRAMS,
  OTHER_PORT_DATAGRAMS,
  otherPortsChain,
} from "./udp-replies.ts";
import { sessionChains } from "./udp-sessions.ts";

const probeRules = (rule: MakeRule): string[] => [
  rule(FIREWALL_PROBES.beforeInput, "", MAIN),
  rule(FIREWALL_PROBES.skip, "", COPY),
];

const FORWARD_HOOK = "type filter hook forward priority -1; policy accept;";

const hookText = (type: string, hook: string, priority: number): string =>
  `type ${type} hook ${hook} priority ${priority}; policy accept;`;

type Part = (plan: RedirectPlan, rule: MakeRule) => readonly GuardChain[];

/** The parts of the guard. A part follows those that it calls, and shared chains keep this order. */
const GUARD_PARTS: readonly (readonly [forms: readonly GuardForm[], chains: Part])[] = [
  [MAIN, (_, rule) => [{ ...SHARED.afterNat, rules: [passUndeclared(rule)] }]],
  [MAIN, antiSpoofingChains],
  [MAIN, blockedContainerChains],
  [MAIN, origDstChains],
  [MAIN, (_, rule) => firewallProbeChains(rule)],
  [ALL, (_, rule) => [unknownFlowDropChain(rule), rejectChain(rule)]],
  [ALL, egressChains],
  [ALL, refusalChains],
  [ALL, dynamicChains],
  [ALL, defaultDenyChains],
  [ALL, closedContainerChains],
  [ALL, localChains],
  [COPY, copyEgressChains],
  [MAIN, unknownFlowChains],
  [MAIN, misroutedChains],
  [OWNED, zoneChains],
  // Before the UDP chains, which would discard a query that has no mark yet.
  [OWNED, dnsCaptureChains],
  [ALL, udpChains],
  [COPY, (plan, rule) => (plan.guard.hasUdp ? [otherPortsChain(plan, rule, "drop")] : [])],
  [MAIN, udpDiscardChains],
  [MAIN, callUdpBeforeNat],
  [ALL, (plan, rule) => (plan.resolvers.length > 0 ? [dnsChain(rule)] : [])],
  [MAIN, containerChains],
  [MAIN, (plan, rule) => tproxyChains(plan, rule, conflictRules(plan, rule, "return"))],
  [MAIN, earlyDemuxChains],
  [MAIN, masqueradeChains],
  [MAIN, foreignMarkChains],
  [MAIN, bridgedChains],
  [OWNED, (plan, rule) => sessionChains(plan, rule, conflictRules(plan, rule, "return"))],
  [ALL, inboundChains],
  [ALL, inboundUdpChains],
  [MAIN, mainBaseChains],
  [COPY, copyBaseChains],
];

export function guardChains(plan: RedirectPlan, form: GuardForm): GuardChain[] {
  const rule: MakeRule = (text, why, forms = ALL) =>
    forms.includes(form) ? `${text} comment "${comment(`${form} ${text}`, why)}"` : "";
  return joinChains(
    GUARD_PARTS.flatMap(([forms, chains]) =>
      forms.includes(form) ? chains(plan, rule) : [],
    ).filter(({ forms = ALL }) => forms.includes(form)),
  );
}

function refusalChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const rules = [rule("tcp flags & syn == 0 goto unlisted", ""), rule("goto reject_packet", "")];
  return [{ name: "refuse", hook: "", rules }, ...conflictChain(plan, rule)];
}

function inboundUdpChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const checks = [
    ...conflictRules(plan, rule, "goto port_conflict"),
    ...ANTI_SPOOFING.toAgent.map((text) => rule(text, "", MAIN)),
    ...(plan.resolvers.length > 0 ? [rule(NAMES, "dns")] : []),
    ...(plan.guard.hasUdp ? [rule("meta l4proto udp goto udp_in", "")] : []),
  ];
  const selectors = arrivingDatagrams(plan).map((match) => rule(`${match} goto inbound_udp`, ""));
  return [
    { name: "inbound_udp", hook: "", rules: checks },
    { name: "udp_arrived", hook: "", rules: [...probeRules(rule), ...selectors] },
  ];
}

/** Checks the SYNs that arrive. */
function inboundChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const first = [...probeRules(rule), rule(TO_REDIRECTED_DST, "", MAIN)];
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

/** Matches of the datagrams that the chain `inbound_udp` can reject or change. */
const arrivingDatagrams = ({ guard }: RedirectPlan): string[] => [
  'iif "lo"',
  ...(guard.hasUdp ? ["udp dport @udp_ports", ...toVirtualIps({ guard })] : []),
  ...(guard.portConflicts.length > 0 ? CONFLICTS : []),
];

/** Loopback traffic was already checked on output, except for the sockets of port conflicts. */
function inputRules({ guard }: RedirectPlan, rule: MakeRule): string[] {
  const arrives = guard.portConflicts.length === 0 ? `${OPENS} iif != "lo"` : OPENS;
  return [rule(`${arrives} jump inbound`, ""), rule("meta l4proto udp goto udp_arrived", "")];
}

const outputRules = ({ guard }: RedirectPlan, rule: MakeRule): string[] => [
  rule(`${OPENS} jump local`, ""),
  ...(guard.hasUdp
    ? [
        rule("meta l4proto udp goto udp_out", ""),
        rule("meta l4proto != tcp goto icmp_out", "", MAIN),
      ]
    : []),
];

/** The chains that see a packet after NAT, and before the host's firewall. */
function mainBaseChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  const anyDevice = [rule(UNKNOWN_FLOW, ""), rule(TO_ORIG_DST.output, "")];
  return [
    { name: "loopback_out", hook: "", rules: [...anyDevice, rule(ANTI_SPOOFING.output, "")] },
    {
      name: "hook_out",
      hook: hookText("filter", "output", GUARD_PRIORITY.output),
      rules: [
        passUndeclared(rule),
        ...outputRules(plan, rule),
        rule('oif "lo" goto loopback_out', ""),
        passAgent(rule),
        checkLocal(rule),
        ...anyDevice,
      ],
    },
    {
      name: "hook_in",
      hook: hookText("filter", "input", GUARD_PRIORITY.input),
      rules: [rule(RESTORE_PORT, ""), ...inputRules(plan, rule), rule(TO_ORIG_DST.input, "")],
    },
  ];
}

/** The copy runs right after the redirect, before the connection is confirmed in conntrack. */
function copyBaseChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
  // The kernel runs NAT chains only while something on the host uses conntrack. After a flush
  // this rule may be the only user.
  const keep = rule("ct state established return", "keeps conntrack");
  return [
    {
      name: "hook_out",
      hook: hookText("nat", "output", -99),
      rules: [keep, ...outputRules(plan, rule)],
    },
    { name: "hook_in", hook: hookText("nat", "input", 99), rules: inputRules(plan, rule) },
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

const NAMES = `meta l4proto udp iif "lo" th dport 53 meta mark ${hex(DNS_MARK)} goto dns`;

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
function localChains(plan: RedirectPlan, rule: MakeRule): GuardChain[] {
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
      rules: [...allowForwarded((text, why) => rule(text, why, MAIN)), rule("goto refuse", "")],
    },
    {
      name: "local",
      hook: "",
      rules: [
        rule(TO_REDIRECTED_DST, "", MAIN),
        rule(`meta skuid ${guard.agentUid} return`, "the agent itself"),
        rule("meta mark != 0 jump local_marked", ""),
        ...conflictRules(plan, rule, "return"),
        rule(container, "containers", MAIN),
        ...declared.map((match) => rule(`${match} goto local_declared`, "not redirected")),
      ],
    },
  ];
}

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
