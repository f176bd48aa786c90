// The redirect as a plan: what rules, sets and routes there should be, from what the agent knows. Pure; agent/redirect/backends/apply.ts makes it so.
// Chains, and who enters them:
//   out     first packets of local connections -> owner, the host listener, or nothing
//   owner   who is calling: the kernel knows, one rule per workload; everybody else is the host
//   in      first packets from other hosts to a workload's port -> inbound listener
//   containers  the same from containers of this host, wherever they go -> container listener
//   dns     queries to this host's resolvers, while the agent says that it lives -> marked, which routes them back to this host
//   dns_in  what carries that mark -> the agent's resolver
//   udp_out    datagrams to declared UDP ports -> udp_owner
//   udp_owner  who is calling, as in owner -> a mark that says so, which routes them back to this host
//   udp_in  what carries such a mark -> the caller's listener; what other hosts send to a UDP port of a workload -> inbound listener
//   udp_containers  datagrams of containers to declared UDP ports -> the mark of the container listener, for udp_in
//   guard   answers from our ports that are not ours -> cut, so that a dead agent's port is no prize
//   dials   what the agent sends to apps in their callers' names -> a conntrack zone of its own
//   dials_marked  the same, and its answers -> conntrack keeps the mark
//   published_* the same to ports that lead to containers -> their answers come back to the agent
//   hold_out, hold_in  see nfqueue.ts
//   callers  who comes out at another one's listener, because conntrack remembers that one -> reset
import { err, ok, type Problem, type Result } from "../../base/result.ts";
import { DNS_MARK, DNS_TABLE, type Family } from "../../os/sys/marks.ts";
import {
  fromContainers,
  holdContainers,
  planContainers,
  planContainersToOpen,
  probeRefusals,
} from "./containers.ts";
import { planDials } from "./dials.ts";
import { planCallers, planGuard, planRefusals } from "./guard.ts";
import { type AddressPort, checkInput, ownersOf, type RedirectInput } from "./input.ts";
import { noteApps, noteUp, planHolds, withRefused } from "./nfqueue.ts";
import {
  appPorts,
  closedPorts,
  dnsPorts,
  exempt,
  listenerPorts,
  local,
  meaningOf,
  ownerRules,
  rangesOf,
  skipPortConflicts,
  tcp,
  udp,
} from "./parts.ts";
import { planPublished } from "./published-ports.ts";
import type { Chain, PortRange, Rule } from "./rules.ts";
import { planUdp, udpPorts } from "./udp.ts";

export interface Route {
  readonly family: Family;
  /** A range, or `default`: all of it is local. */
  readonly to: string;
  readonly table: string;
}

/** What of it the guard needs beside the endpoints; agent/redirect/guard/ruleset.ts makes rules of it. */
export interface GuardPlan {
  readonly agentUid: number;
  readonly tcpPorts: readonly number[];
  /** Guarded only while an agent runs. */
  readonly openPorts: readonly number[];
  readonly udpPorts: readonly number[];
  readonly hasUdp: boolean;
  /** Where redirected connections go. */
  readonly listenerPorts: readonly PortRange[];
  readonly containerPort: number;
  /** See agent/redirect/guard/firewalld.ts. */
  readonly tproxyPorts: readonly number[];
  readonly containerBridges: readonly string[];
  readonly vip4: string;
  readonly vip6: string;
  /** See RedirectInput. */
  readonly portConflicts: readonly AddressPort[];
}

export interface RedirectPlan {
  readonly backend: "iptables" | "nft";
  readonly variant: "default" | "nft" | "legacy";
  readonly families: readonly Family[];
  readonly chains: readonly Chain[];
  readonly endpoints: readonly AddressPort[];
  /** Resolvers to capture, both families. */
  readonly resolvers: readonly string[];
  readonly routes: readonly Route[];
  /** Which marks lead to the table in which everything is local. */
  readonly marks: readonly { readonly family: Family; readonly is: "app" | "dns" | "udp" }[];
  /** So does what apps on loopback send from these ports. */
  readonly loopbackUdpPorts: readonly number[];
  readonly guard: GuardPlan;
  /** Chains of the ports that are open while no agent runs; none: there is no such port. */
  readonly open: readonly Chain[];
}

export function planRedirect(input: RedirectInput): Result<RedirectPlan, readonly Problem[]> {
  const problems = checkInput(input);
  if (problems.length > 0) return err(problems);
  const families: readonly Family[] = input.hasIpv6 ? ["ip", "ip6"] : ["ip"];
  const isPlanned = (address: string): boolean => input.hasIpv6 || !address.includes(":");
  const resolvers = input.resolvers.filter(isPlanned);
  const withDns = resolvers.length > 0;
  const endpoints = input.endpoints.filter(([address]) => isPlanned(address));
  const withUdp =
    udpPorts(input).length > 0 || endpoints.some(([, , protocol]) => protocol === "udp");
  const marks = families.flatMap((family) => [
    { family, is: "app" } as const,
    ...(resolvers.some((resolver) => resolver.includes(":") === (family === "ip6"))
      ? [{ family, is: "dns" } as const]
      : []),
    ...(withUdp ? [{ family, is: "udp" } as const] : []),
  ]);
  const withoutOpenPorts = {
    ...input,
    workloads: input.workloads.map((one) => ({ ...one, openPorts: [] })),
  };
  return ok({
    backend: input.backend,
    variant: input.variant ?? "default",
    families,
    chains: [
      ...planDials(),
      // Of chains with the same hook and priority, the kernel enters the last one first: what marks names of containers is further below.
      ...(withDns ? [planDnsIn(input)] : []),
      ...planPublished(input),
      ...planHolds(withoutOpenPorts, planOut(withoutOpenPorts, withDns), holdContainers(input)),
      planOut(input, withDns),
      withRefused(input, planOwner(input), [noteUp]),
      ...planContainers(input, withDns),
      before(probeRefusals(input), withRefused(input, planIn(input), noteApps(input))),
      ...(withDns ? [planDns(input)] : []),
      ...(withUdp ? planUdp(input, withDns) : []),
      planCallers(input),
      planGuard(input, withDns),
      ...(input.guardsByIptables === true ? planRefusals(input, { withDns, withUdp }) : []),
    ],
    endpoints,
    resolvers,
    routes: planRoutes(input, marks),
    marks,
    loopbackUdpPorts: [
      ...new Set(input.workloads.flatMap(({ loopbackUdpPorts = [] }) => loopbackUdpPorts)),
    ],
    guard: {
      agentUid: input.agentUid,
      tcpPorts: [...new Set(input.workloads.flatMap(closedPorts))],
      openPorts: [...new Set(input.workloads.flatMap(({ openPorts = [] }) => openPorts))],
      udpPorts: [...new Set(input.workloads.flatMap(({ udpPorts: ports }) => ports ?? []))],
      hasUdp: withUdp,
      listenerPorts: [...listenerPorts(input), [input.inboundPort, input.inboundPort]],
      containerPort: input.containerPort,
      tproxyPorts: input.consultsFirewall === true ? tproxyPorts(input) : [],
      containerBridges: input.containerBridges,
      vip4: input.vip4,
      vip6: input.vip6,
      portConflicts: input.portConflicts ?? [],
    },
    open: planOpen(input),
  });
}

const tproxyPorts = ({ workloads }: RedirectInput): number[] => [
  ...new Set(
    workloads.flatMap((workload) =>
      closedPorts(workload).filter((port) => workload.publishedPorts?.includes(port) !== true),
    ),
  ),
];

/** What `out`, `owner` and `in` are for all other ports. */
function planOpen(input: RedirectInput): Chain[] {
  const ports = rangesOf(input.workloads.flatMap(({ openPorts = [] }) => openPorts));
  if (ports.length === 0) return [];
  const matches = [tcp, { is: "to_ports", ports }, local] as const;
  const why = "workloads of this host";
  const inbound = { is: "redirect", port: input.inboundPort } as const;
  const conflictRules = skipPortConflicts(input, "tcp");
  return [
    withRefused(input, planOwner(input)),
    { ...OUT, rules: [exempt(input), ...conflictRules, { matches, verdict: toOwner, why }] },
    ...planContainersToOpen(input, ports),
    withRefused(input, {
      ...IN,
      rules: [...conflictRules, ...fromContainers(input), { matches, verdict: inbound, why }],
    }),
  ];
}

const OUT = {
  name: "out",
  table: "nat",
  entry: { hook: "output", matches: [tcp, { is: "syn" }] },
} as const;
const IN = {
  name: "in",
  table: "nat",
  entry: { hook: "prerouting", matches: [tcp, { is: "not_in_loopback" }, { is: "syn" }] },
} as const;
const before = (rules: readonly Rule[], chain: Chain): Chain => ({
  ...chain,
  rules: [...rules, ...chain.rules],
});
const toOwner = { is: "call", chain: "owner" } as const;

function planOut(input: RedirectInput, withDns: boolean): Chain {
  const apps = appPorts(input);
  const rules: Rule[] = [exempt(input), ...ownListeners(input), ...skipPortConflicts(input, "tcp")];
  if (withDns) {
    rules.push({
      matches: [tcp, dnsPorts, { is: "in_set", set: "dns" }],
      verdict: { is: "redirect", port: input.dnsPort },
      why: "DNS over TCP",
    });
  }
  rules.push({
    matches: [tcp, { is: "to", cidr: input.vip4 }],
    verdict: toOwner,
    why: "virtual IPs",
  });
  if (input.hasIpv6)
    rules.push({
      matches: [tcp, { is: "to", cidr: input.vip6 }],
      verdict: toOwner,
      why: "virtual IPs",
    });
  rules.push({
    matches: [tcp, { is: "in_set", set: "endpoints" }],
    verdict: toOwner,
    why: "mesh endpoints",
  });
  if (apps.length > 0) {
    rules.push({
      matches: [tcp, { is: "to_ports", ports: apps }, local],
      verdict: toOwner,
      why: "workloads of this host",
    });
  }
  rules.push(directDials(input));
  if (input.mode === "all") rules.push(...planAll(input));
  return { ...OUT, rules };
}

/** Places that lead one workload alone to services: for all others they are what they were. */
const ownListeners = (input: RedirectInput): Rule[] =>
  input.workloads.flatMap((workload) =>
    ownersOf(workload).flatMap((owner) =>
      (workload.listensAt ?? [])
        .filter(([address]) => input.hasIpv6 || !address.includes(":"))
        .map(([address, port]) => ({
          matches: [
            tcp,
            { is: "owner", owner } as const,
            { is: "to", cidr: address } as const,
            { is: "to_ports", ports: [[port, port]] } as const,
          ],
          verdict: { is: "redirect", port: workload.outboundPort } as const,
          why: `${workload.name} finds services there`,
          ...(owner.is === "cgroup" ? meaningOf(owner) : {}),
        })),
    ),
  );

/** Somebody who dials a listener of ours wants to borrow its identity: the inbound listener refuses and counts him. */
const directDials = (input: RedirectInput): Rule => ({
  matches: [tcp, { is: "to_ports", ports: listenerPorts(input) }, local],
  verdict: { is: "redirect", port: input.inboundPort },
  why: "direct dials of a listener",
});

function planAll(input: RedirectInput): Rule[] {
  const { uids, cidrs, ports } = input.exclusions;
  const leave = { is: "return" } as const;
  const rules: Rule[] = [{ matches: [local], verdict: leave, why: "all: not within the host" }];
  if (input.sshPorts.length > 0) {
    rules.push({
      matches: [tcp, { is: "from_ports", ports: rangesOf(input.sshPorts) }],
      verdict: leave,
      why: "all: the SSH session",
    });
  }
  for (const uid of uids) {
    rules.push({
      matches: [{ is: "owner", owner: { is: "uid", uid } }],
      verdict: leave,
      why: `all: excluded uid ${uid}`,
    });
  }
  for (const cidr of cidrs) {
    if (input.hasIpv6 || !cidr.includes(":")) {
      rules.push({ matches: [{ is: "to", cidr }], verdict: leave, why: "all: excluded range" });
    }
  }
  if (ports.length > 0) {
    rules.push({
      matches: [tcp, { is: "to_ports", ports: rangesOf(ports) }],
      verdict: leave,
      why: "all: excluded ports",
    });
  }
  rules.push({ matches: [tcp], verdict: toOwner, why: "all: every connection" });
  return rules;
}

function planOwner(input: RedirectInput): Chain {
  const rules = ownerRules(input, tcp, (port) => ({ is: "redirect", port }));
  rules.push({
    matches: [tcp],
    verdict: { is: "redirect", port: input.hostListenerPort },
    why: "everybody else is the host",
  });
  return { name: "owner", table: "nat", entry: undefined, rules };
}

function planIn(input: RedirectInput): Chain {
  const apps = appPorts(input);
  const rules = [...skipPortConflicts(input, "tcp"), ...fromContainers(input)];
  if (apps.length > 0) {
    rules.push({
      matches: [tcp, { is: "to_ports", ports: apps }, local],
      verdict: { is: "redirect", port: input.inboundPort },
      why: "workloads of this host",
    });
  }
  rules.push(directDials(input));
  return { ...IN, rules };
}

/** By mark and TPROXY, not by REDIRECT: a socket in use would keep its translation in conntrack, alive by its own retries,
 *  long after the agent died. Here each packet asks the set anew, and nothing is remembered. A resolver on this host keeps its port and what
 *  other hosts ask it. */
const planDns = (input: RedirectInput): Chain => ({
  name: "dns",
  table: "mangle",
  entry: { hook: "output", matches: [udp, dnsPorts] },
  rules: [
    exempt(input),
    {
      matches: [udp, { is: "connection_marked", mark: DNS_MARK }],
      verdict: { is: "mark_connection", mark: 0 },
      why: "the agent may have ended",
    },
    {
      matches: [udp, { is: "marked", mark: DNS_MARK }],
      verdict: { is: "mark", mark: 0 },
      why: "the same",
    },
    {
      matches: [udp, { is: "in_set", set: "dns" }],
      verdict: { is: "mark", mark: DNS_MARK },
      why: "DNS while the agent lives",
    },
    {
      matches: [udp, { is: "marked", mark: DNS_MARK }],
      verdict: { is: "save_mark" },
      why: "see dials.ts",
    },
  ],
});

const planDnsIn = ({ dnsPort }: RedirectInput): Chain => ({
  name: "dns_in",
  table: "mangle",
  entry: {
    hook: "prerouting",
    // Also of containers (CONTAINER_MARK).
    matches: [udp, dnsPorts, { is: "marked", mark: DNS_MARK, mask: 0xffff }],
  },
  rules: [
    {
      matches: [udp],
      verdict: { is: "tproxy", port: dnsPort },
      why: "the agent answers; if it is gone the sender asks again",
    },
  ],
});

/** A host without a default route could not reach a virtual IP at all: connect() fails before any rule is asked. */
function planRoutes(input: RedirectInput, marks: RedirectPlan["marks"]): Route[] {
  const routes: Route[] = [{ family: "ip", to: input.vip4, table: "local" }];
  if (input.hasIpv6) routes.push({ family: "ip6", to: input.vip6, table: "local" });
  const table = `${DNS_TABLE}`;
  for (const family of new Set(marks.map((mark) => mark.family)))
    routes.push({ family, to: "default", table });
  return routes;
}
