// Containers with a network of their own: the host routes what they send, so it passes `prerouting` and has no owner here. Who is calling is known by
// address, which the answers prove: they go where the host's routes say that this container is.
//
// What was forwarded before now comes in, and a firewall may drop that (ufw does). So one packet of a network is tried: if it does not arrive, its
// sender's next attempt and all others of that network pass as if there were no mesh, until it is tried again.

import { CONTAINER_MARK, DNS_MARK, REFUSED_MARK } from "../../os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { noteUp } from "./nfqueue.ts";
import { appPorts, dnsPorts, local, rangesOf, tcp, udp } from "./parts.ts";
import type { Chain, DynamicSetName, Match, PortRange, Rule, Verdict } from "./rules.ts";

const NAMES_MARK = CONTAINER_MARK + DNS_MARK;

/** Before what holds for other machines. */
export const fromContainers = (input: RedirectInput): Rule[] =>
  ofBridges(input, { is: "call", chain: "containers" });

const ofBridges = (
  { containerBridges }: RedirectInput,
  verdict: Verdict,
  ...more: readonly Match[]
): Rule[] =>
  containerBridges.map((name) => ({
    matches: [tcp, { is: "in_interface", name }, ...more],
    verdict,
    why: "containers",
  }));

/** In `hold_in`. */
export const holdContainers = (input: RedirectInput): Rule[] =>
  ofBridges(input, { is: "call", chain: "hold_containers" });

/** Before the refusal itself: a firewall that drops what comes in drops that, too. */
export const probeRefusals = (input: RedirectInput): Rule[] =>
  ofBridges(input, { is: "learn", set: "tried_tcp" }, { is: "marked", mark: REFUSED_MARK });

/** What `out` takes of the host's own programs. All else is between containers and whom they call. */
export function planContainers(input: RedirectInput, withDns: boolean): Chain[] {
  if (input.containerBridges.length === 0) return [];
  const verdict = { is: "call", chain: "containers_in" } as const;
  const apps = appPorts(input);
  const redirect = { is: "redirect", port: input.containerPort } as const;
  return [
    {
      name: "containers_in",
      table: "nat",
      entry: undefined,
      rules: probeRules("tcp", redirect, [noteUp]),
    },
    {
      name: "containers",
      table: "nat",
      entry: undefined,
      rules: [...toOthers(input, verdict), ...(apps.length > 0 ? toApps(apps, verdict) : [])],
    },
    {
      name: "hold_containers",
      table: "mangle",
      entry: undefined,
      rules: [
        {
          // They call as without a mesh.
          matches: [tcp, { is: "from_remembered", set: "tried_tcp" }],
          verdict: { is: "return" },
          why: "a firewall drops it",
        },
        ...toOthers(input, { is: "call", chain: "held" }),
      ],
    },
    ...planUnknownFlows(input, apps),
    ...(withDns ? planDns(input) : []),
    planArrivals(input, withDns),
  ];
}

/** After `conntrack -F` nobody redirects the packets of a connection that is under way. The agent knows which ones are its own (agent/os/container-conntrack.ts). */
function planUnknownFlows(input: RedirectInput, apps: readonly PortRange[]): Chain[] {
  const hold = { is: "call", chain: "held" } as const;
  const toOwn: readonly Match[] = [{ is: "to_ports", ports: apps }, local];
  const { containerPort } = input;
  return [
    {
      name: "forgotten_in",
      table: "mangle",
      entry: {
        hook: "prerouting",
        matches: [tcp, { is: "not_in_loopback" }, { is: "forgotten" }],
      },
      rules: [
        ...(apps.length > 0 ? ofBridges(input, hold, ...toOwn) : []),
        ...holdContainers(input),
      ],
    },
    {
      name: "forgotten_out",
      table: "mangle",
      entry: {
        hook: "output",
        matches: [
          tcp,
          { is: "from_ports", ports: [[containerPort, containerPort]] },
          { is: "forgotten" },
        ],
      },
      rules: [{ matches: [tcp], verdict: hold, why: "the agent, to containers" }],
    },
  ];
}

/** All of the mesh but this host's own workloads. */
function toOthers({ vip4, vip6, hasIpv6 }: RedirectInput, verdict: Verdict): Rule[] {
  const to = (why: string, match: Match): Rule => ({ matches: [tcp, match], verdict, why });
  return [
    to("virtual IPs", { is: "to", cidr: vip4 }),
    ...(hasIpv6 ? [to("virtual IPs", { is: "to", cidr: vip6 })] : []),
    to("mesh endpoints", { is: "in_set", set: "endpoints" }),
  ];
}

/** For ports that are open while no agent runs: who calls them came in before. */
export const planContainersToOpen = (
  input: RedirectInput,
  ports: readonly PortRange[],
): Chain[] => {
  const verdict = { is: "redirect", port: input.containerPort } as const;
  return input.containerBridges.length > 0
    ? [{ name: "containers", table: "nat", entry: undefined, rules: toApps(ports, verdict) }]
    : [];
};

const toApps = (ports: readonly PortRange[], verdict: Verdict): Rule[] => [
  { matches: [tcp, { is: "to_ports", ports }, local], verdict, why: "workloads of this host" },
];

/** As `dns` for the host's own programs. Docker's resolver asks the host's resolvers in its container's name. */
const planDns = (input: RedirectInput): Chain[] => [
  {
    name: "dns_containers_in",
    table: "mangle",
    entry: undefined,
    rules: probeRules("udp", { is: "mark", mark: NAMES_MARK }),
  },
  {
    name: "dns_containers",
    table: "mangle",
    entry: { hook: "prerouting", matches: [udp, { is: "not_in_loopback" }, dnsPorts] },
    rules: input.containerBridges.map((name) => ({
      matches: [{ is: "in_interface", name }, udp, { is: "in_set", set: "dns" }],
      verdict: { is: "call", chain: "dns_containers_in" },
      why: "DNS of containers while the agent lives",
    })),
  },
  {
    // See planBridged() in udp.ts.
    name: "dns_bridged",
    table: "first",
    entry: {
      hook: "prerouting",
      matches: [udp, { is: "not_in_loopback" }, { is: "asks" }, dnsPorts],
    },
    rules: [
      {
        matches: [udp, { is: "marked", mark: NAMES_MARK }],
        verdict: { is: "tproxy", port: input.dnsPort },
        why: "DNS of containers, once more",
      },
    ],
  },
];

/** `udp`: of names. Firewalls may let these in and no others. */
type ProbeKind = "tcp" | "udp" | "datagrams";

/** `take`, and `notes` before, for networks whose packets arrive, and for one packet of those of which that is not known. */
export function probeRules(of: ProbeKind, take: Verdict, notes: readonly Rule[] = []): Rule[] {
  const leave = { is: "return" } as const;
  const any = of === "tcp" ? tcp : udp;
  const from = (set: DynamicSetName): Match[] => [any, { is: "from_remembered", set }];
  return [
    ...notes.map((note) => ({
      ...note,
      matches: [...note.matches, { is: "from_remembered", set: `arrives_${of}` } as const],
    })),
    { matches: from(`arrives_${of}`), verdict: take, why: "what arrives" },
    { matches: from(`arrives_${of}`), verdict: leave, why: "" },
    { matches: from(`tried_${of}`), verdict: leave, why: "a firewall drops it" },
    {
      // Of a flow that is known, conntrack and so every firewall has decided before.
      matches: [any, { is: "new" }],
      verdict: { is: "learn", set: `tried_${of}` },
      why: "one is tried",
    },
    ...notes,
    { matches: [any], verdict: take, why: "" },
  ];
}

/** Only networks that were tried are remembered, not whoever dials the agent's port. */
export const arrivalRules = (of: ProbeKind, matches: readonly Match[]): Rule[] => [
  ...(["tried", "arrives"] as const).map(
    (known): Rule => ({
      matches: [...matches, { is: "from_remembered", set: `${known}_${of}` }],
      verdict: { is: "learn", set: `arrives_${of}` },
      why: "it arrives",
    }),
  ),
  { matches, verdict: { is: "forget", set: `tried_${of}` }, why: "" },
];

/** Behind every firewall's rules. */
function planArrivals({ containerPort, listenerRange }: RedirectInput, withDns: boolean): Chain {
  const ports = rangesOf([containerPort, listenerRange[1]]);
  // Without the agent's socket it would not be answered.
  const marked: readonly Match[] = [
    ...[udp, dnsPorts, { is: "marked", mark: NAMES_MARK } as const],
    { is: "transparent_socket" },
  ];
  return {
    name: "arrivals",
    table: "nat",
    entry: { hook: "input", matches: [{ is: "not_in_loopback" }] },
    rules: [
      ...arrivalRules("tcp", [tcp, { is: "to_ports", ports }]),
      ...(withDns ? arrivalRules("udp", marked) : []),
    ],
  };
}
