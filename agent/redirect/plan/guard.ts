// Plans the chains that reject packets: replies that other users send from the agent's ports and,
// on hosts without nft, traffic that escaped the redirect.

import { APP_MARK, DNS_MARK, UDP_MARK, UDP_MASK } from "#agent/os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { unreachable } from "./nfqueue.ts";
import {
  appPorts,
  dnsPorts,
  exempt,
  listenerPorts,
  local,
  ownerRules,
  rangesOf,
  skipPortConflicts,
  tcp,
  toApps,
  toOthers,
  toVirtualIps,
  udp,
} from "./parts.ts";
import { type Chain, type ChainName, type Match, type Rule, spanOf } from "./rules.ts";
import { udpPorts } from "./udp.ts";

/**
 * Checks only the SYN-ACK, because a closed socket's last bytes and a kernel's RST have no owner
 * and must pass. On the wildcard ports a SYN-ACK without a socket (a SYN cookie) passes too, or a
 * SYN flood would cut the agent off.
 */
export function planGuard(input: RedirectInput, withDns: boolean): Chain[] {
  const loopback = withDns
    ? [...listenerPorts(input), [input.dnsPort, input.dnsPort] as const]
    : listenerPorts(input);
  const open = rangesOf([input.inboundPort, input.containerPort, input.meshPort]);
  const toAgent = listenerPorts(input).map(
    (range): Rule => ({
      matches: [tcp, { is: "syn" }, { is: "redirected_to", range }],
      verdict: { is: "call", chain: "clients" },
      why: "redirected to a listener",
    }),
  );
  const fromAgent: Rule[] = [
    {
      matches: [
        tcp,
        { is: "synack" },
        { is: "out_loopback" },
        { is: "from_ports", ports: loopback },
      ],
      verdict: { is: "reset" },
      why: "another user on a listener port",
    },
    {
      matches: [
        tcp,
        { is: "synack" },
        { is: "from_ports", ports: open },
        { is: "not_uid", uid: input.agentUid },
      ],
      verdict: { is: "reset" },
      why: "another user on an agent port",
    },
  ];
  const call = (match: Match, chain: ChainName): Rule => ({
    matches: [tcp, match],
    verdict: { is: "call", chain },
    why: "ports of the agent",
  });
  return [
    { name: "guard_to_agent", table: "filter", entry: undefined, rules: toAgent },
    { name: "guard_from_agent", table: "filter", entry: undefined, rules: fromAgent },
    {
      name: "guard",
      table: "filter",
      entry: { hook: "output", matches: [tcp, { is: "handshake" }] },
      rules: [
        exempt(input),
        unreachable,
        call({ is: "redirected_to_ports", range: spanOf(listenerPorts(input)) }, "guard_to_agent"),
        call({ is: "from_ports", ports: [spanOf([...loopback, ...open])] }, "guard_from_agent"),
      ],
    },
  ];
}

/**
 * Checks the socket's owner again, after conntrack. Conntrack keeps a redirect for some seconds
 * after its socket is gone. Another user that reuses the port would otherwise reach the previous
 * owner's listener.
 */
export function planCallers(input: RedirectInput): Chain {
  const to = (port: number): Match => ({ is: "redirected_to_ports", range: [port, port] });
  const leave = { is: "return" } as const;
  const others = "a listener of another workload";
  const owners = ownerRules(input, tcp, (port) => ({ is: "redirect", port }));
  // A socket has one uid, so all users can pass before the first is reset. Other owners overlap.
  const isOfUser = ({ matches }: Rule): boolean =>
    matches.some((match) => match.is === "owner" && match.owner.is === "uid");
  const groups = Map.groupBy(owners, (rule, i) => (isOfUser(rule) ? "users" : i));
  const rules = [...groups.values()].flatMap((group): Rule[] => [
    ...group.flatMap(({ verdict, ...rule }) =>
      verdict.is === "redirect"
        ? { ...rule, matches: [...rule.matches, to(verdict.port)], verdict: leave }
        : [],
    ),
    ...group.map((rule): Rule => ({ ...rule, verdict: { is: "reset" }, why: others })),
  ]);
  rules.push(
    { matches: [tcp, to(input.hostListenerPort)], verdict: leave, why: "other processes" },
    { matches: [tcp], verdict: { is: "reset" }, why: others },
  );
  return { name: "clients", table: "filter", entry: undefined, rules };
}

/**
 * The iptables fallback for agent/redirect/guard/ruleset.ts on hosts without nft. It does not cover
 * containers' new connections.
 */
export function planRefusals(
  input: RedirectInput,
  { withDns, withUdp }: { readonly withDns: boolean; readonly withUdp: boolean },
): Chain[] {
  const apps = appPorts(input);
  const verdict = { is: "reset" } as const;
  const out: Rule[] = [
    exempt(input),
    { matches: [tcp, { is: "marked", mark: APP_MARK }], verdict, why: "reused app socket" },
    ...skipPortConflicts(input, "tcp"),
    { matches: [tcp, { is: "in_set", set: "endpoints" }], verdict, why: "mesh endpoints" },
    ...toVirtualIps(input, "to", [tcp], verdict),
  ];
  const ofApps = toApps(apps, verdict);
  const opens = [tcp, { is: "any_syn" }] as const;
  return [
    {
      name: "refuse_out",
      table: "filter",
      entry: { hook: "output", matches: opens },
      rules: [...out, ...ofApps],
    },
    {
      name: "refuse_in",
      table: "filter",
      entry: { hook: "input", matches: [...opens, { is: "not_in_loopback" }] },
      rules: [
        ...skipPortConflicts(input, "tcp", { is: "bound_socket" }),
        ...ofApps,
        ...toVirtualIps(input, "to", [tcp], verdict),
      ],
    },
    {
      name: "refuse_forward",
      table: "filter",
      entry: { hook: "forward", matches: [{ is: "new" }] },
      rules: [
        ...toVirtualIps(input, "originally_to", opens, verdict),
        ...toVirtualIps(input, "originally_to", [udp], { is: "drop" }),
      ],
    },
    ...planFlowRefusals(input),
    ...(withUdp ? planUdpRefusals(input, withDns) : []),
  ];
}

/**
 * The fallback for agent/redirect/guard/egress.ts. A reply from the endpoint proves that a
 * connection is not redirected, so only established connections pass.
 */
function planFlowRefusals(input: RedirectInput): Chain[] {
  const verdict = { is: "call", chain: "refuse_flow" } as const;
  const matches = [tcp, { is: "not_established" }] as const;
  const toMesh = toOthers(input, verdict);
  const ofContainers = input.containerBridges.flatMap((name) =>
    toMesh.map(
      (rule): Rule => ({ ...rule, matches: [{ is: "in_interface", name }, ...rule.matches] }),
    ),
  );
  const chains: Chain[] = [
    {
      name: "refuse_flow",
      table: "filter",
      entry: undefined,
      rules: [
        {
          matches: [{ is: "invalid" }],
          verdict: { is: "drop" },
          why: "the connection may be fine",
        },
        { matches: [tcp], verdict: { is: "reset" }, why: "not redirected" },
      ],
    },
    {
      name: "refuse_flow_out",
      table: "filter",
      entry: { hook: "output", matches },
      rules: [
        exempt(input),
        { matches: [{ is: "out_loopback" }], verdict: { is: "return" }, why: "stays on this host" },
        ...toMesh,
      ],
    },
    {
      name: "refuse_flow_forward",
      table: "filter",
      entry: { hook: "forward", matches },
      rules: ofContainers,
    },
  ];
  return chains.filter(({ rules }) => rules.length > 0);
}

/** As udpRules() in agent/redirect/guard/ruleset.ts. */
function planUdpRefusals(input: RedirectInput, withDns: boolean): Chain[] {
  const ports = udpPorts(input);
  const leave = { is: "return" } as const;
  const verdict = { is: "drop" } as const;
  const toPorts = [udp, { is: "to_ports", ports }] as const;
  const why = "workloads of this host";
  const redirected = { is: "marked", mark: UDP_MARK, mask: UDP_MASK } as const;
  const out: Rule[] = [
    exempt(input),
    ...skipPortConflicts(input, "udp"),
    { matches: [udp, redirected], verdict: leave, why: "redirected" },
    ...(withDns
      ? [
          {
            matches: [udp, dnsPorts, { is: "marked", mark: DNS_MARK }],
            verdict: leave,
            why: "redirected DNS",
          } as const,
        ]
      : []),
    { matches: [udp, { is: "in_set", set: "endpoints" }], verdict, why: "mesh endpoints" },
  ];
  const arrived: Rule[] = [
    { matches: [udp, { is: "transparent_socket" }], verdict: leave, why: "redirected" },
    ...skipPortConflicts(input, "udp", { is: "bound_socket" }),
    {
      matches: [udp, { is: "in_loopback" }, redirected],
      verdict,
      why: "only half of the redirect is there",
    },
    { matches: [udp, { is: "in_loopback" }], verdict: leave, why: "checked on output" },
    { matches: [udp, { is: "reply" }], verdict: leave, why: "replies to a workload" },
    ...toVirtualIps(input, "to", [udp], verdict),
  ];
  if (ports.length > 0) {
    out.push(
      { matches: [...toPorts, local], verdict, why },
      { matches: [...toPorts, { is: "dnat_to_unicast" }], verdict: leave, why: "another host" },
      // Loopback also delivers broadcast, multicast and anycast addresses.
      { matches: [...toPorts, { is: "out_loopback" }], verdict, why },
    );
    arrived.push({ matches: toPorts, verdict, why });
  }
  return [
    {
      name: "refuse_udp_out",
      table: "filter",
      entry: { hook: "output", matches: [udp] },
      rules: out,
    },
    {
      name: "refuse_udp_in",
      table: "filter",
      entry: { hook: "input", matches: [udp] },
      rules: arrived,
    },
  ];
}
