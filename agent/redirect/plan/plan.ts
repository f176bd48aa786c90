// Computes the redirect plan: the desired rules, sets and routes. It has no side effects;
// agent/redirect/backends/apply.ts applies the plan. The chains and their traffic:
//   out             SYNs of local connections -> owner, the host listener, or not redirected
//   owner           selects the listener by socket owner, one rule per workload; other processes count as the host
//   in              SYNs from other hosts to a workload's port -> inbound listener
//   containers      SYNs from this host's containers, to any mesh destination -> container listener
//   dns             queries to this host's resolvers, while the agent's lease lasts -> a mark that routes them to this host
//   dns_in          packets with that mark -> the agent's resolver
//   udp_out         datagrams to declared UDP ports and virtual IPs -> udp_owner
//   udp_owner       selects by owner, as above -> a mark that names the listener and routes them to this host
//   udp_in          packets with such a mark -> the client's listener; other hosts' datagrams to a workload -> inbound listener
//   udp_containers  containers' datagrams to declared UDP ports -> the container listener's mark, for udp_in
//   guard           handshakes on our ports -> guard_to_agent -> clients; or guard_from_agent
//   guard_from_agent  other users' SYN-ACKs -> reset, so that taking a dead agent's port gains nothing
//   app_zone        the agent's traffic to apps on behalf of clients -> a separate conntrack zone
//   app_save_mark   the same traffic and its replies -> conntrack saves the mark
//   published_*     the same traffic to containers' published ports -> their replies return to the agent
//   nfqueue_out, nfqueue_in  see nfqueue.ts
//   tasks_out, tasks_in      see new-tasks.ts
//   if_*            see selectors.ts
//   clients         connections that a stale conntrack entry sends to another workload's listener -> reset
import { SELF_TEST_PORT } from "#agent/api/schema/constants.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import {
  ANY_ORIGIN_MASK,
  DNS_MARK,
  DNS_TABLE,
  type Family,
  SELF_TEST_MARK,
} from "#agent/os/sys/marks.ts";
import {
  fromContainers,
  holdContainers,
  planContainers,
  planContainersToOpen,
} from "./containers.ts";
import { type DefaultDeny, defaultDenyOf } from "./default-deny.ts";
import { planDials } from "./dials.ts";
import {
  type DynamicListeners,
  dynamicListenersOf,
  hasDynamicPorts,
  holdOwnRanges,
  holdPeerRanges,
  planPeerHolds,
  toDynamicPorts,
} from "./dynamic-ports.ts";
import { planCallers, planGuard } from "./handshake-owner.ts";
import { type AddressPort, checkInput, ownersOf, type RedirectInput } from "./input.ts";
import { planNewTasks } from "./new-tasks.ts";
import { planHolds, withRefused } from "./nfqueue.ts";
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
  toApps,
  toOthers,
  udp,
} from "./parts.ts";
import { planPublished } from "./published-ports.ts";
import type { Chain, Match, PortRange, Rule, Verdict } from "./rules.ts";
import { withSelectors } from "./selectors.ts";
import { broadcastPortsOf, planUdp, udpPorts, unpublishedPortsOf } from "./udp.ts";

export interface Route {
  readonly family: Family;
  /** A CIDR range, or `default`. The whole range is routed as local. */
  readonly to: string;
  readonly table: string;
}

/**
 * The parts of the plan that the guard needs besides the endpoints. agent/redirect/guard/rules/ruleset.ts
 * turns them into rules.
 */
export interface GuardPlan {
  readonly agentUid: number;
  readonly tcpPorts: readonly number[];
  /** Guarded only while an agent runs. */
  readonly openPorts: readonly number[];
  readonly udpPorts: readonly number[];
  /** The subset of `udpPorts` that broadcast and multicast datagrams reach directly. */
  readonly broadcastPorts: readonly number[];
  /** The subset of `udpPorts` that accept only mTLS. */
  readonly strictUdpPorts: readonly number[];
  /** The subset of `udpPorts` whose app cannot be a container. */
  readonly unpublishedUdpPorts: readonly number[];
  readonly hasUdp: boolean;
  readonly defaultDeny: DefaultDeny;
  /** Absent: the mesh has no dynamic ports. Empty: only other hosts have some. */
  readonly dynamicListeners?: readonly DynamicListeners[];
  /** The targets of redirected connections. */
  readonly listenerPorts: readonly PortRange[];
  readonly containerPort: number;
  readonly dnsPort: number;
  /** See agent/redirect/guard/rules/tproxy.ts. */
  readonly tproxyPorts: readonly number[];
  readonly containerBridges: readonly string[];
  /** Bridges of any kind. */
  readonly hasBridges: boolean;
  readonly vip4: string;
  readonly vip6: string;
  /** See RedirectInput. */
  readonly portConflicts: readonly AddressPort[];
  readonly keepsForeignMarks: boolean;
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
  /** The marks that select the routing table in which everything is local. */
  readonly marks: readonly { readonly family: Family; readonly is: "app" | "dns" | "udp" }[];
  /** Datagrams that apps on loopback send from these ports also use that table. */
  readonly loopbackUdpPorts: readonly number[];
  readonly guard: GuardPlan;
  /** Chains of the fail-open ports. Empty if there are none. */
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
    chains: withSelectors(input, [
      ...planDials(),
      ...planNewTasks(input),
      // Of chains with the same hook and priority, the last one runs first. The chain
      // that marks containers' DNS queries is further below.
      ...(withDns ? [planDnsIn(input)] : []),
      ...planPublished(input),
      ...planPeerHolds(input),
      ...planHolds(withoutOpenPorts, planOut(withoutOpenPorts, withDns), {
        outbound: [...holdOwnRanges(input), ...holdPeerRanges(input, "nfqueue_owner")],
        inbound: [...holdContainers(input), ...holdOwnRanges(input)],
      }),
      before([selfTestDial(input), ...toDynamicPorts(input, toOwner)], planOut(input, withDns)),
      withRefused(input, planOwner(input)),
      ...planContainers(input, withDns),
      withRefused(input, planIn(input)),
      ...(withDns ? [planDns(input)] : []),
      ...(withUdp || input.capturesVipDatagrams === true
        ? planUdp(input, { withDns, withUdp })
        : []),
      planCallers(input),
      ...planGuard(input, withDns),
    ]),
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
      broadcastPorts: broadcastPortsOf(input),
      strictUdpPorts: [
        ...new Set(input.workloads.flatMap(({ strictUdpPorts = [] }) => strictUdpPorts)),
      ],
      unpublishedUdpPorts: unpublishedPortsOf(input),
      hasUdp: withUdp,
      defaultDeny: defaultDenyOf(input),
      ...(hasDynamicPorts(input) && { dynamicListeners: dynamicListenersOf(input) }),
      listenerPorts: [...listenerPorts(input), [input.inboundPort, input.inboundPort]],
      containerPort: input.containerPort,
      dnsPort: input.dnsPort,
      tproxyPorts: input.consultsFirewall === true ? tproxyPorts(input) : [],
      containerBridges: input.containerBridges,
      hasBridges: input.hasBridges === true || input.containerBridges.length > 0,
      vip4: input.vip4,
      vip6: input.vip6,
      portConflicts: input.portConflicts ?? [],
      keepsForeignMarks: input.keepsForeignMarks === true,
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

/** The equivalents of `out`, `owner` and `in` for the fail-open ports. */
function planOpen(input: RedirectInput): Chain[] {
  const ports = rangesOf(input.workloads.flatMap(({ openPorts = [] }) => openPorts));
  if (ports.length === 0) return [];
  const inbound = { is: "change_port", port: input.inboundPort } as const;
  const conflictRules = skipPortConflicts(input, "tcp");
  return [
    withRefused(input, planOwner(input)),
    { ...OUT, rules: [exempt(input), ...conflictRules, ...toApps(ports, toOwner)] },
    ...planContainersToOpen(input, ports),
    withRefused(input, {
      ...IN,
      rules: [...conflictRules, ...fromContainers(input), ...toApps(ports, inbound)],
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

/** The probes of agent/redirect/self-test.ts take a program's path, although the agent sends them. */
const selfTest = (input: RedirectInput, protocol: Match, verdict: Verdict): Rule => ({
  matches: [protocol, { is: "marked", mark: SELF_TEST_MARK }, ...exempt(input).matches],
  verdict,
  why: "self-test",
});
const selfTestDial = (input: RedirectInput): Rule =>
  selfTest(input, tcp, { is: "redirect", port: SELF_TEST_PORT });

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
  rules.push(...toOthers(input, toOwner), ...toApps(apps, toOwner));
  rules.push(directDials(input));
  if (input.mode === "all") rules.push(...planAll(input));
  return { ...OUT, rules };
}

/**
 * Redirects the addresses at which one workload reaches services. Other processes' connections to
 * them are not touched.
 */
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

/**
 * A process that dials one of our listeners directly is trying to use its identity. The inbound
 * listener rejects and counts it.
 */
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
    why: "other processes use the host identity",
  });
  return { name: "owner", table: "nat", entry: undefined, rules };
}

function planIn(input: RedirectInput): Chain {
  const apps = appPorts(input);
  const rules = [...skipPortConflicts(input, "tcp"), ...fromContainers(input)];
  const inbound = { is: "change_port", port: input.inboundPort } as const;
  rules.push(...toApps(apps, inbound));
  // firewalld would accept the translated connection without consulting its rules.
  if (input.consultsFirewall !== true) rules.push(...toDynamicPorts(input, inbound, local));
  rules.push(directDials(input));
  return { ...IN, rules };
}

/**
 * Uses a mark and TPROXY rather than REDIRECT. With REDIRECT, a socket's retries would keep its
 * conntrack translation alive long after the agent died. Here every packet is matched against the
 * set, and no state is kept. A resolver on this host keeps its port, and still receives other
 * hosts' queries.
 */
const planDns = (input: RedirectInput): Chain => ({
  name: "dns",
  table: "mangle",
  entry: { hook: "output", matches: [udp, dnsPorts] },
  rules: [
    selfTest(input, udp, { is: "mark_connection", mark: DNS_MARK }),
    selfTest(input, udp, { is: "mark", mark: DNS_MARK }),
    exempt(input),
    {
      matches: [udp, { is: "connection_marked", mark: DNS_MARK }],
      verdict: { is: "mark_connection", mark: 0 },
      why: "the agent may have ended",
    },
    {
      matches: [udp, { is: "marked", mark: DNS_MARK }],
      verdict: { is: "mark", mark: 0 },
      why: "the agent may have ended",
    },
    {
      matches: [udp, { is: "in_set", set: "dns" }],
      verdict: { is: "mark", mark: DNS_MARK },
      why: "DNS while the agent lives",
    },
    {
      matches: [udp, { is: "marked", mark: DNS_MARK }],
      verdict: { is: "save_mark" },
      why: "identifies the replies",
    },
  ],
});

const planDnsIn = ({ dnsPort }: RedirectInput): Chain => ({
  name: "dns_in",
  table: "mangle",
  entry: {
    hook: "prerouting",
    matches: [udp, dnsPorts, { is: "marked", mark: DNS_MARK, mask: ANY_ORIGIN_MASK }],
  },
  rules: [
    {
      matches: [udp],
      verdict: { is: "tproxy", port: dnsPort },
      why: "the agent replies, or the client retries",
    },
  ],
});

/**
 * Without these routes, a host with no default route could not reach a virtual IP: connect() fails
 * before any rule applies.
 */
function planRoutes(input: RedirectInput, marks: RedirectPlan["marks"]): Route[] {
  const routes: Route[] = [{ family: "ip", to: input.vip4, table: "local" }];
  if (input.hasIpv6) routes.push({ family: "ip6", to: input.vip6, table: "local" });
  const table = `${DNS_TABLE}`;
  for (const family of new Set(marks.map((mark) => mark.family)))
    routes.push({ family, to: "default", table });
  return routes;
}
