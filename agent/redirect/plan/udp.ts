// The redirect of datagrams: local ones to declared UDP ports, and what other hosts send to a workload's.

import { APP_MARK, SESSION_MARK, UDP_MARK, UDP_MASK } from "../../os/sys/marks.ts";
import { fromContainers, planContainerDatagrams } from "./container-udp.ts";
import type { RedirectInput } from "./input.ts";
import { dnsPorts, exempt, local, ownerRules, rangesOf, skipPortConflicts, udp } from "./parts.ts";
import type { Chain, Match, PortRange, Rule, Verdict } from "./rules.ts";

export const udpPorts = (input: RedirectInput): PortRange[] =>
  rangesOf(input.workloads.flatMap((workload) => workload.udpPorts ?? []));

/** By mark and TPROXY, not by REDIRECT, for the same reason; and because the socket then learns where each datagram was going. The
 *  owner is known only where it is sent, TPROXY works only where it arrives: the mark carries the one to the other.
 *  See docs/decisions/0025-udp.md. */
export function planUdp(input: RedirectInput, withDns: boolean): Chain[] {
  const ports = udpPorts(input);
  const toUdpOwner = { is: "call", chain: "udp_owner" } as const;
  const rules: Rule[] = [
    ...(ports.length > 0 ? callerRules(input) : []),
    exempt(input),
    ...skipPortConflicts(input, "udp"),
  ];
  if (withDns)
    rules.push({
      matches: [udp, dnsPorts, { is: "in_set", set: "dns" }],
      verdict: { is: "return" },
      why: "names are the chain dns",
    });
  rules.push({
    matches: [udp, { is: "in_set", set: "endpoints" }],
    verdict: toUdpOwner,
    why: "virtual IPs and mesh endpoints",
  });
  const mark = (port: number): Verdict => ({ is: "mark", mark: UDP_MARK + port });
  // A mark does not end the chain: the last rule that matches decides, so the order is the other way round.
  const owners: Rule[] = [
    { matches: [udp], verdict: mark(input.hostListenerPort), why: "everybody else is the host" },
    ...ownerRules(input, udp, mark).reverse(),
    { matches: [udp], verdict: { is: "save_mark" }, why: "see dials.ts" },
  ];
  const listeners = [
    ...input.workloads.map(({ name, outboundPort }) => ({ name, port: outboundPort })),
    { name: "everybody else", port: input.hostListenerPort },
  ];
  const ofContainers = fromContainers(input);
  const arrivals = [
    ...ofContainers,
    ...listeners.map(
      ({ name, port }): Rule => ({
        matches: [udp, { is: "in_loopback" }, { is: "marked", mark: UDP_MARK + port }],
        verdict: { is: "tproxy", port },
        why: `datagrams of ${name}`,
      }),
    ),
  ];
  if (ports.length > 0) {
    const toApps: readonly Match[] = [udp, { is: "to_ports", ports }, local];
    rules.push({ matches: toApps, verdict: toUdpOwner, why: "workloads of this host" });
    const fromOthers: readonly Match[] = [
      udp,
      { is: "not_in_loopback" },
      { is: "to_ports", ports },
    ];
    if (input.backend === "iptables")
      arrivals.push({
        matches: [udp, { is: "not_in_loopback" }, { is: "marked", mark: SESSION_MARK }],
        verdict: { is: "return" },
        why: "the agent has it",
      });
    arrivals.push(
      ...skipPortConflicts(input, "udp", { is: "not_in_loopback" }),
      {
        matches: [...fromOthers, { is: "reply" }],
        verdict: { is: "return" },
        why: "answers to what a workload asked from its own port",
      },
      {
        matches: [...fromOthers, local],
        verdict: { is: "tproxy", port: input.inboundPort },
        why: "workloads of this host",
      },
    );
    rules.push(...replyRules(ports));
  }
  arrivals.push({
    matches: [udp, { is: "to_ports", ports: [[0, 0]] }],
    verdict: { is: "drop" },
    why: "no agent takes it", // see verdictTexts() in agent/redirect/backends/nft.ts
  });
  return [
    ...(ports.length + ofContainers.length > 0 ? [planBridged(input, ports, ofContainers)] : []),
    { name: "udp_owner", table: "mangle", entry: undefined, rules: owners },
    {
      name: "udp_out",
      table: "mangle",
      isLate: true,
      entry: { hook: "output", matches: [udp] },
      rules,
    },
    {
      name: "udp_in",
      table: "mangle",
      entry: { hook: "prerouting", matches: [udp] },
      rules: arrivals,
    },
    ...planContainerDatagrams(input, withDns),
    ...(ports.length > 0 && input.containerBridges.length > 0
      ? planKeepDestination(input, ports)
      : []),
  ];
}

/** TPROXY changes no address, so a container runtime would still lead them on to the container whose published port that is. */
function planKeepDestination(input: RedirectInput, ports: readonly PortRange[]): Chain[] {
  const why = "published ports";
  const verdict = { is: "keep_destination" } as const;
  const redirected = { is: "marked", mark: UDP_MARK, mask: UDP_MASK } as const;
  return [
    {
      name: "udp_kept_out",
      table: "nat",
      entry: { hook: "output", matches: [udp, redirected] },
      rules: [{ matches: [udp], verdict, why }],
    },
    {
      name: "udp_kept_in",
      table: "nat",
      entry: { hook: "prerouting", matches: [udp, { is: "not_in_loopback" }] },
      rules: [
        ...skipPortConflicts(input, "udp"),
        { matches: [udp, { is: "to_ports", ports }, local], verdict, why },
      ],
    },
  ];
}

/** From containers behind a bridge. With br_netfilter, which Docker loads, the kernel asks the chains of prerouting while the bridge has the packet, then
 *  forgets the socket that TPROXY chose, and asks no chain again. Only one that comes before br_netfilter's own hook can choose it anew. */
const planBridged = (
  input: RedirectInput,
  ports: readonly PortRange[],
  ofContainers: readonly Rule[],
): Chain => ({
  name: "udp_bridged",
  table: "first",
  // For all other packets conntrack comes later, so they do not match.
  entry: { hook: "prerouting", matches: [udp, { is: "not_in_loopback" }, { is: "asks" }] },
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

/** What the agent sends to an app in its caller's name: the answers go to an address and port that are the caller's, and the agent's socket. */
function callerRules({ agentUid }: RedirectInput): Rule[] {
  const why = "apps as their callers";
  const sent: readonly Match[] = [
    udp,
    { is: "marked", mark: APP_MARK },
    { is: "owner", owner: { is: "uid", uid: agentUid } },
  ];
  const known: Match = { is: "in_set", set: "callers", side: "from" };
  return [
    { matches: sent, verdict: { is: "remember", side: "from" }, why },
    { matches: [...sent, known], verdict: { is: "return" }, why },
    { matches: sent, verdict: { is: "drop" }, why: "no room: its answer would leave the host" },
  ];
}

/** TCP's answers carry the mark by themselves (tcp_fwmark_accept), datagrams do not. These rules come last: the last mark holds. Conntrack must not keep
 *  it: what the agent answers to the caller himself is of the same connection. */
function replyRules(ports: readonly PortRange[]): Rule[] {
  const why = "answers to callers";
  const replies: readonly Match[] = [
    udp,
    { is: "from_ports", ports },
    { is: "in_set", set: "callers" },
  ];
  return [
    { matches: replies, verdict: { is: "remember", side: "to" }, why },
    { matches: replies, verdict: { is: "mark", mark: APP_MARK }, why },
    { matches: replies, verdict: { is: "accept" }, why },
  ];
}
