// Redirect rules for containers with their own network. The host routes their packets, which
// therefore pass `prerouting` and have no owner here. The client is identified by its address. The
// handshake proves that address, because replies follow the host's route to that container.
//
// Traffic that used to be forwarded is now input, which a firewall may drop. See
// agent/redirect/guard/rules/blocked-containers.ts.

import { BYPASS_MARK, CONTAINER_MARK, DNS_MARK } from "#agent/os/sys/marks.ts";
import { holdPeerRanges, toDynamicPorts } from "./dynamic-ports.ts";
import type { RedirectInput } from "./input.ts";
import { appPorts, dnsPorts, local, tcp, toApps, toOthers, udp } from "./parts.ts";
import type { Chain, Match, PortRange, Rule, Verdict } from "./rules.ts";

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
 * Captures the same destinations for containers as `out` does for the host's own programs. Other
 * container traffic is not touched.
 */
export function planContainers(input: RedirectInput, withDns: boolean): Chain[] {
  if (input.containerBridges.length === 0) return [];
  const apps = appPorts(input);
  // No rule tells a workload's container from another, so all count if the host may have one.
  const mayBeWorkload =
    input.runsTasks !== undefined || input.workloads.some(({ owner }) => !owner);
  const toPeers = holdPeerRanges(input, mayBeWorkload ? "nfqueue_required" : "nfqueue");
  const held = [...toOthers(input, { is: "call", chain: "nfqueue" }), ...toPeers];
  const verdict = { is: "redirect", port: input.containerPort } as const;
  return [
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
      rules: held,
    },
    ...planUnknownFlows(input, apps),
    ...(withDns ? planDns(input) : []),
  ];
}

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

/** For fail-open ports. */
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
    name: "dns_containers",
    table: "mangle",
    entry: { hook: "prerouting", matches: [udp, { is: "not_in_loopback" }, dnsPorts] },
    rules: [
      {
        matches: [{ is: "marked", mark: BYPASS_MARK }],
        verdict: { is: "return" },
        why: "a firewall drops it",
      },
      ...input.containerBridges.map(
        (name): Rule => ({
          matches: [{ is: "in_interface", name }, udp, { is: "in_set", set: "dns" }],
          verdict: { is: "mark", mark: NAMES_MARK },
          why: "DNS of containers while the agent lives",
        }),
      ),
    ],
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
