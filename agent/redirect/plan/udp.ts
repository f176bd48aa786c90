// Plans the UDP redirect: local datagrams to declared UDP ports and virtual IPs, and other hosts'
// datagrams to a workload's port.

import {
  APP_MARK,
  REWRITTEN_PORT,
  SESSION_MARK,
  UDP_MARK,
  UDP_MASK,
  udpMark,
} from "#agent/os/sys/marks.ts";
import { fromContainers, planContainerDatagrams } from "./container-udp.ts";
import type { RedirectInput } from "./input.ts";
import {
  dnsPorts,
  exempt,
  local,
  ownerRules,
  rangesOf,
  skipPortConflicts,
  udp,
  vipDatagrams,
} from "./parts.ts";
import type { Chain, Match, PortRange, Rule, Verdict } from "./rules.ts";

const redirected = { is: "marked", mark: UDP_MARK, mask: UDP_MASK } as const;

export const udpPorts = (input: RedirectInput): PortRange[] =>
  rangesOf(input.workloads.flatMap((workload) => workload.udpPorts ?? []));

/** Workloads may share a port number on different addresses. All of them must then allow it. */
export function broadcastPortsOf({ workloads }: RedirectInput): number[] {
  const allowed = new Set(workloads.flatMap(({ broadcastPorts = [] }) => broadcastPorts));
  for (const { udpPorts: ports = [], broadcastPorts = [] } of workloads)
    for (const port of ports) if (!broadcastPorts.includes(port)) allowed.delete(port);
  return [...allowed];
}

export function unpublishedPortsOf({ workloads }: RedirectInput): number[] {
  const published = new Set(workloads.flatMap(({ publishedPorts = [] }) => publishedPorts));
  const declared = new Set(workloads.flatMap(({ udpPorts: ports = [] }) => ports));
  return [...declared].filter((port) => !published.has(port));
}

/**
 * Uses a mark and TPROXY rather than REDIRECT, so that no conntrack translation outlives the agent,
 * and the socket learns each datagram's original destination. The owner is known only on output,
 * and TPROXY works only on input, so the mark carries the owner across (docs/design/redirect.md).
 *
 * `withUdp` is false if no UDP port is declared. Only virtual IPs are then redirected. They are
 * routed to loopback, so datagrams to and from other hosts enter no chain.
 */
export function planUdp(
  input: RedirectInput,
  { withDns, withUdp }: { readonly withDns: boolean; readonly withUdp: boolean },
): Chain[] {
  const ports = udpPorts(input);
  const toUdpOwner = { is: "call", chain: "udp_owner" } as const;
  const rules: Rule[] = [
    ...(ports.length > 0 ? callerRules(input) : []),
    exempt(input),
    ...skipPortConflicts(input, "udp"),
  ];
  if (withDns && withUdp)
    rules.push({
      matches: [udp, dnsPorts, { is: "in_set", set: "dns" }],
      verdict: { is: "return" },
      why: "DNS: see chain dns",
    });
  if (withUdp)
    rules.push({
      matches: [udp, { is: "in_set", set: "endpoints" }],
      verdict: toUdpOwner,
      why: "virtual IPs and mesh endpoints",
    });
  for (const to of vipDatagrams(input))
    rules.push({
      matches: [udp, to, { is: "original_direction" }],
      verdict: toUdpOwner,
      why: "virtual IPs",
    });
  const mark = (port: number): Verdict => ({ is: "mark", mark: udpMark(port) });
  // Setting a mark does not end the chain. The last matching rule wins, so the order is reversed.
  const owners: Rule[] = [
    {
      matches: [udp],
      verdict: mark(input.hostListenerPort),
      why: "other processes use the host identity",
    },
    ...ownerRules(input, udp, mark).reverse(),
    { matches: [udp], verdict: { is: "save_mark" }, why: "identifies the replies" },
  ];
  if (ports.length > 0) {
    const matches: readonly Match[] = [udp, { is: "to_ports", ports }, local];
    rules.push({ matches, verdict: toUdpOwner, why: "workloads of this host" });
    rules.push(...replyRules(ports));
  }
  const ofContainers = fromContainers(input);
  // With iptables the guard holds this chain, and would be recreated at each change of the ports.
  const bridged = planBridged(input, input.backend === "nft" ? ports : [], ofContainers);
  return [
    ...(bridged.rules.length > 0 ? [bridged] : []),
    ...planListeners(input, ports),
    { name: "udp_owner", table: "mangle", entry: undefined, rules: owners },
    {
      name: "udp_out",
      table: "mangle",
      isLate: true,
      entry: { hook: "output", matches: withUdp ? [udp] : [udp, { is: "out_loopback" }] },
      rules,
    },
    {
      name: "udp_in",
      table: "mangle",
      entry: {
        hook: "prerouting",
        matches: withUdp || ofContainers.length > 0 ? [udp] : [udp, redirected],
      },
      rules: [...ofContainers, ...arrivalRules(input, ports)],
    },
    ...planContainerDatagrams(input, withDns),
    ...(ports.length + vipDatagrams(input).length > 0 && input.containerBridges.length > 0
      ? planKeepDestination(input, ports)
      : []),
  ];
}

/** wg-quick(8) gives a reply the mark of its request, and can do so before iptables sees it. */
const REWRITTEN_REPLIES: Rule = {
  matches: [
    udp,
    ...(["from_ports", "to_ports"] as const).map((is) => ({
      is,
      ports: rangesOf([REWRITTEN_PORT]),
    })),
  ],
  verdict: { is: "return" },
  why: "replies to programs",
};

/** The marks of one group differ only outside this mask. */
const GROUP_MASK = 0xffff_fff0;

/**
 * Delivers marked local datagrams to their listeners. These are in groups, so that a datagram passes
 * few rules also on a host with hundreds of workloads. The last chain calls the others.
 */
function planListeners(input: RedirectInput, ports: readonly PortRange[]): Chain[] {
  const listeners = [
    ...input.workloads.map(({ name, outboundPort }) => ({ name, port: outboundPort })),
    { name: "other processes", port: input.hostListenerPort },
    // The guard sets this mark (agent/redirect/guard/rules/udp-replies.ts).
    ...(ports.length > 0 ? [{ name: "STRICT ports to members", port: input.inboundPort }] : []),
  ];
  const groups = [...Map.groupBy(listeners, ({ port }) => udpMark(port) & GROUP_MASK)];
  const called = { table: "mangle", entry: undefined } as const;
  const nameOf = (mark: number) => `udp_in_${mark.toString(16)}` as const;
  return [
    ...groups.map(
      ([mark, members]): Chain => ({
        ...called,
        name: nameOf(mark),
        rules: members.map(({ name, port }) => ({
          matches: [udp, { is: "marked", mark: udpMark(port) }],
          verdict: { is: "tproxy", port },
          why: `datagrams of ${name}`,
        })),
      }),
    ),
    {
      ...called,
      name: "udp_in_local",
      rules: [
        REWRITTEN_REPLIES,
        ...groups.map(
          ([mark]): Rule => ({
            matches: [{ is: "marked", mark, mask: GROUP_MASK }],
            verdict: { is: "call", chain: nameOf(mark) },
            why: "",
          }),
        ),
      ],
    },
  ];
}

/** Delivers marked local datagrams, and those of other hosts, to the agent's sockets. */
function arrivalRules(input: RedirectInput, ports: readonly PortRange[]): Rule[] {
  const arrivals: Rule[] = [
    {
      matches: [udp, { is: "in_loopback" }, redirected],
      verdict: { is: "call", chain: "udp_in_local" },
      why: "local programs",
    },
  ];
  if (ports.length > 0) {
    const fromOthers: readonly Match[] = [
      udp,
      { is: "not_in_loopback" },
      { is: "to_ports", ports },
    ];
    if (input.backend === "iptables")
      arrivals.push({
        matches: [udp, { is: "not_in_loopback" }, { is: "marked", mark: SESSION_MARK }],
        verdict: { is: "return" },
        why: "delivered to the agent",
      });
    arrivals.push(
      ...skipPortConflicts(input, "udp", { is: "not_in_loopback" }),
      {
        matches: [...fromOthers, { is: "reply" }],
        verdict: { is: "return" },
        why: "replies to requests that a workload sent from its own port",
      },
      {
        matches: [...fromOthers, local],
        verdict: { is: "tproxy", port: input.inboundPort },
        why: "workloads of this host",
      },
    );
  }
  arrivals.push({
    matches: [udp, { is: "to_ports", ports: [[0, 0]] }],
    verdict: { is: "drop" },
    why: "no agent socket", // see verdictTexts() in agent/redirect/backends/nft.ts
  });
  return arrivals;
}

/**
 * Pins the destination of redirected datagrams. TPROXY changes no address, so a container runtime
 * would still forward them to the container that publishes the port.
 */
function planKeepDestination(input: RedirectInput, ports: readonly PortRange[]): Chain[] {
  const why = "published ports";
  const verdict = { is: "keep_destination" } as const;
  const toApps: Match[][] = ports.length > 0 ? [[udp, { is: "to_ports", ports }, local]] : [];
  const toVips = fromContainers(input).flatMap(({ matches }) =>
    vipDatagrams(input).map((to) => [...matches, to]),
  );
  return [
    {
      name: "udp_pin_dst_out",
      table: "nat",
      entry: { hook: "output", matches: [udp, redirected] },
      rules: [{ matches: [udp], verdict, why }],
    },
    {
      name: "udp_pin_dst_in",
      table: "nat",
      entry: { hook: "prerouting", matches: [udp, { is: "not_in_loopback" }] },
      rules: [
        ...skipPortConflicts(input, "udp"),
        ...[...toApps, ...toVips].map((matches) => ({ matches, verdict, why })),
      ],
    },
  ];
}

/**
 * Repeats TPROXY for containers behind a bridge. With br_netfilter, which Docker loads, the
 * prerouting chains run while the bridge has the packet. The kernel then discards the socket that
 * TPROXY chose, and runs no chain again. Only a chain before br_netfilter's own hook can choose the
 * socket again.
 */
const planBridged = (
  input: RedirectInput,
  ports: readonly PortRange[],
  ofContainers: readonly Rule[],
): Chain => ({
  name: "udp_bridged",
  table: "first",
  // Other packets reach conntrack only later, so they do not match.
  entry: {
    hook: "prerouting",
    matches: [udp, { is: "not_in_loopback" }, { is: "original_direction" }],
  },
  rules: [
    ...ofContainers,
    ...(ports.length > 0
      ? [
          {
            matches: [udp, { is: "to_ports", ports }, local],
            verdict: { is: "tproxy", port: input.inboundPort },
            why: "workloads of this host",
          } as const,
        ]
      : []),
  ],
});

/**
 * Records the client's address and port when the agent sends to an app on its behalf. Replies to
 * that address and port belong to the agent's socket.
 */
function callerRules({ agentUid }: RedirectInput): Rule[] {
  const why = "agent to app, from the client address";
  const sent: readonly Match[] = [
    udp,
    { is: "marked", mark: APP_MARK },
    { is: "owner", owner: { is: "uid", uid: agentUid } },
  ];
  const known: Match = { is: "in_set", set: "clients", side: "from" };
  return [
    { matches: sent, verdict: { is: "remember", side: "from" }, why },
    { matches: [...sent, known], verdict: { is: "return" }, why },
    { matches: sent, verdict: { is: "drop" }, why: "set is full: the reply would leave the host" },
  ];
}

/**
 * Marks apps' UDP replies, which unlike TCP replies (tcp_fwmark_accept) get no mark automatically.
 * These rules come last, because the last mark wins. The mark must not be saved to conntrack,
 * because the agent's reply to the client belongs to the same connection.
 */
function replyRules(ports: readonly PortRange[]): Rule[] {
  const why = "replies to clients";
  const replies: readonly Match[] = [
    udp,
    { is: "from_ports", ports },
    { is: "in_set", set: "clients" },
  ];
  return [
    { matches: replies, verdict: { is: "remember", side: "to" }, why },
    { matches: replies, verdict: { is: "mark", mark: APP_MARK }, why },
    { matches: replies, verdict: { is: "accept" }, why },
  ];
}
