// Redirect rules for containers with their own network. The host routes their packets, which
// therefore pass `prerouting` and have no owner here. The client is identified by its address. The
// handshake proves that address, because replies follow the host's route to that container.
//
// Traffic that used to be forwarded is now input, which a firewall may drop (ufw does). So a
// network's first packets are redirected as probes. If none arrives in time, their retransmissions
// and all other traffic of that network bypass the mesh until the next probe.
//
//   unknown --new flow--> probing --a packet arrives--> passed --idle--> unknown
//                            \--timeout--> blocked --timeout--> unknown

import { BYPASS_MARK, CONTAINER_MARK, DNS_MARK, REFUSED_MARK } from "#agent/os/sys/marks.ts";
import { holdPeerRanges, toDynamicPorts } from "./dynamic-ports.ts";
import type { RedirectInput } from "./input.ts";
import { appPorts, dnsPorts, local, rangesOf, tcp, toApps, toOthers, udp } from "./parts.ts";
import type { Chain, DynamicSetName, Match, PortRange, Rule, Verdict } from "./rules.ts";

const NAMES_MARK = CONTAINER_MARK | DNS_MARK;

/** Must precede the rules for other machines. */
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

/** Rules for the chain `nfqueue_in`. */
export const holdContainers = (input: RedirectInput): Rule[] =>
  ofBridges(input, { is: "call", chain: "nfqueue_containers" });

/**
 * Records a probe before a refusal, because a firewall that drops input drops the refused packet
 * too.
 */
export const probeRefusals = (input: RedirectInput): Rule[] =>
  startProbe("tcp").flatMap(({ matches, verdict }) =>
    ofBridges(input, verdict, { is: "marked", mark: REFUSED_MARK }, ...matches),
  );

/**
 * Captures the same destinations for containers as `out` does for the host's own programs. Other
 * container traffic is not touched.
 */
export function planContainers(input: RedirectInput, withDns: boolean): Chain[] {
  if (input.containerBridges.length === 0) return [];
  const verdict = { is: "call", chain: "containers_in" } as const;
  const apps = appPorts(input);
  const held = [...toOthers(input, { is: "call", chain: "nfqueue" }), ...holdPeerRanges(input)];
  const redirect = { is: "redirect", port: input.containerPort } as const;
  return [
    {
      name: "containers_in",
      table: "nat",
      entry: undefined,
      rules: probeRules("tcp", redirect),
    },
    {
      name: "containers",
      table: "nat",
      entry: undefined,
      rules: [
        ...toOthers(input, verdict),
        ...toApps(apps, verdict),
        ...toDynamicPorts(input, verdict),
      ],
    },
    {
      name: "nfqueue_containers",
      table: "mangle",
      entry: undefined,
      rules: [skipBlocked("tcp"), ...held],
    },
    {
      name: "containers_bypass",
      table: "mangle",
      entry: { hook: "forward", matches: [tcp, { is: "syn" }] },
      rules: [markBypass(tcp, ...fromBlocked("tcp"))],
    },
    ...planUnknownFlows(input, apps),
    ...(withDns ? planDns(input) : []),
    planArrivals(input, withDns),
  ];
}

/**
 * Shows the guard that a packet to an endpoint was left alone on purpose. The mark is set after
 * routing, so that it cannot disturb the host's policy routing.
 */
export const markBypass = (...matches: readonly Match[]): Rule => ({
  matches: [...matches, { is: "in_set", set: "endpoints" }],
  verdict: { is: "mark", mark: BYPASS_MARK },
  why: "a firewall drops it",
});

/**
 * After `conntrack -F`, packets of established connections are no longer redirected. They are
 * queued to the agent, which recognizes its own connections (agent/os/container-conntrack.ts).
 */
function planUnknownFlows(input: RedirectInput, apps: readonly PortRange[]): Chain[] {
  const hold = { is: "call", chain: "nfqueue" } as const;
  const toOwn: readonly Match[] = [{ is: "to_ports", ports: apps }, local];
  const { containerPort } = input;
  return [
    {
      name: "unknown_flow_in",
      table: "mangle",
      entry: {
        hook: "prerouting",
        matches: [tcp, { is: "not_in_loopback" }, { is: "unknown_flow" }],
      },
      rules: [
        ...(apps.length > 0 ? ofBridges(input, hold, ...toOwn) : []),
        ...holdContainers(input),
      ],
    },
    {
      name: "unknown_flow_out",
      table: "mangle",
      entry: {
        hook: "output",
        matches: [
          tcp,
          { is: "from_ports", ports: [[containerPort, containerPort]] },
          { is: "unknown_flow" },
        ],
      },
      rules: [{ matches: [tcp], verdict: hold, why: "the agent, to containers" }],
    },
  ];
}

/**
 * For fail-open ports. They need no probe, because their clients' packets were input before the
 * redirect too.
 */
export const planContainersToOpen = (
  input: RedirectInput,
  ports: readonly PortRange[],
): Chain[] => {
  const verdict = { is: "redirect", port: input.containerPort } as const;
  return input.containerBridges.length > 0
    ? [{ name: "containers", table: "nat", entry: undefined, rules: toApps(ports, verdict) }]
    : [];
};

/**
 * Like the chain `dns`, for containers. Docker's resolver queries the host's resolvers from its
 * container's address.
 */
const planDns = (input: RedirectInput): Chain[] => [
  {
    name: "dns_containers_in",
    table: "mangle",
    entry: undefined,
    rules: [
      // Otherwise guard/mesh-names.ts would drop the query, as if the agent were down.
      { ...markBypass(), matches: [udp, ...fromBlocked("udp")] },
      ...probeRules("udp", { is: "mark", mark: NAMES_MARK }),
    ],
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
      matches: [udp, { is: "not_in_loopback" }, { is: "original_direction" }, dnsPorts],
    },
    rules: [
      {
        matches: [udp, { is: "marked", mark: NAMES_MARK }],
        verdict: { is: "tproxy", port: input.dnsPort },
        why: "DNS of containers, once more",
      },
    ],
  },
  {
    // Conntrack keeps no entry for a dropped query. With an entry, the client's retry would be
    // forwarded as part of this flow, without being masqueraded, and would get no response.
    name: "dns_undelivered",
    table: "filter",
    entry: { hook: "input", matches: [udp, dnsPorts, { is: "marked", mark: NAMES_MARK }] },
    rules: [
      { matches: [udp, { is: "transparent_socket" }], verdict: { is: "return" }, why: "the agent" },
      { matches: [local], verdict: { is: "return" }, why: "a resolver on this host" },
      { matches: [udp], verdict: { is: "drop" }, why: "the client retries" },
    ],
  },
];

/** `udp` stands for DNS. Firewalls may accept DNS but no other datagrams. */
type ProbeKind = "tcp" | "udp" | "datagrams";

const from = (set: DynamicSetName): Match => ({ is: "from_remembered", set });
const notFrom = (set: DynamicSetName): Match => ({ is: "not_from_remembered", set });
const protocolOf = (of: ProbeKind): Match => (of === "tcp" ? tcp : udp);

/**
 * Matches the networks whose probes did not arrive. Another CPU may be starting a probe, so the
 * sets are read in the reverse order of startProbe().
 */
export const fromBlocked = (of: ProbeKind): Match[] => [
  from(`probed_${of}`),
  notFrom(`probing_${of}`),
  notFrom(`probe_ok_${of}`),
];

const skipBlocked = (of: ProbeKind): Rule => ({
  matches: [protocolOf(of), ...fromBlocked(of)],
  verdict: { is: "return" },
  why: "a firewall drops it",
});

function startProbe(of: ProbeKind): Rule[] {
  // For a known flow, conntrack and therefore every firewall has already decided.
  const isProbe: readonly Match[] = [{ is: "new" }, notFrom(`probe_ok_${of}`)];
  return [
    {
      matches: [...isProbe, notFrom(`probed_${of}`)],
      verdict: { is: "learn", set: `probing_${of}` },
      why: "start a probe",
    },
    {
      matches: [...isProbe, from(`probing_${of}`)],
      verdict: { is: "learn", set: `probed_${of}` },
      why: "",
    },
  ];
}

/** Applies `take` unless the network is blocked, and probes an unknown network. */
export const probeRules = (of: ProbeKind, take: Verdict): Rule[] => [
  skipBlocked(of),
  ...startProbe(of),
  { matches: [protocolOf(of)], verdict: take, why: "" },
];

/**
 * Records that a probe arrived. Only probed networks are recorded, not every client that dials the
 * agent's port.
 */
export const arrivalRules = (of: ProbeKind, matches: readonly Match[]): Rule[] => [
  ...(["probed", "probe_ok"] as const).map(
    (known): Rule => ({
      matches: [...matches, from(`${known}_${of}`)],
      verdict: { is: "learn", set: `probe_ok_${of}` },
      why: "probe arrived",
    }),
  ),
  { matches, verdict: { is: "forget", set: `probed_${of}` }, why: "" },
];

/** Runs after every firewall's rules. */
function planArrivals({ containerPort, listenerRange }: RedirectInput, withDns: boolean): Chain {
  const ports = rangesOf([containerPort, listenerRange[1]]);
  // Without the agent's socket the query would get no response.
  const marked: readonly Match[] = [
    ...[udp, dnsPorts, { is: "marked", mark: NAMES_MARK } as const],
    { is: "transparent_socket" },
  ];
  return {
    name: "probe_result",
    table: "nat",
    entry: { hook: "input", matches: [{ is: "not_in_loopback" }] },
    rules: [
      ...arrivalRules("tcp", [tcp, { is: "to_ports", ports }]),
      ...(withDns ? arrivalRules("udp", marked) : []),
    ],
  };
}
