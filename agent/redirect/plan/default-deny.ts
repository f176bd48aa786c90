// Plans `--default-deny-ports`. See agent/redirect/guard/default-deny.ts for the rule.
import type { AddressPort, RedirectInput } from "./input.ts";
import { appPorts, exempt, local, merged, tcp, udp } from "./parts.ts";
import type { Chain, Match, PortRange, Rule } from "./rules.ts";
import { udpPorts } from "./udp.ts";

export interface DefaultDeny {
  readonly tcp: readonly PortRange[];
  readonly udp: readonly PortRange[];
  /** The Sidecars' egress listeners in the TCP ranges. They lead to services, not to a task. */
  readonly listeners: readonly AddressPort[];
}

/** SSH is never closed. A fail-open port must stay reachable without an agent. */
export function defaultDenyOf(input: RedirectInput): DefaultDeny {
  const { defaultDenyPorts = [], sshPorts, workloads } = input;
  const open = [...sshPorts, ...workloads.flatMap(({ openPorts = [] }) => openPorts)];
  const ranges = merged(defaultDenyPorts);
  const listeners = workloads
    .flatMap(({ listensAt = [] }) => listensAt)
    .filter(([address]) => input.hasIpv6 || !address.includes(":"))
    .filter(([, port]) => ranges.some(([first, last]) => first <= port && port <= last));
  return { tcp: open.reduce<readonly PortRange[]>(withoutPort, ranges), udp: ranges, listeners };
}

const withoutPort = (ranges: readonly PortRange[], port: number): readonly PortRange[] =>
  ranges
    .flatMap(([first, last]): PortRange[] => [
      [first, Math.min(last, port - 1)],
      [Math.max(first, port + 1), last],
    ])
    .filter(([first, last]) => first <= last);

/** The iptables fallback for hosts without nft. */
export function planDefaultDeny(input: RedirectInput): Chain[] {
  const denied = defaultDenyOf(input);
  if (denied.udp.length === 0) return [];
  const leave = { is: "return" } as const;
  const drop = { is: "drop" } as const;
  const why = "no Workload declares the port";
  const ports = (is: "to_ports" | "from_ports", ranges: readonly PortRange[]) =>
    ({ is, ports: ranges }) as const;
  const hasPorts = ({ matches }: Rule): boolean =>
    matches.every((match) => !("ports" in match) || match.ports.length > 0);
  const rules: Rule[] = [
    { matches: [tcp, ports("to_ports", appPorts(input))], verdict: leave, why: "workloads" },
    { matches: [tcp, { is: "any_syn" }, ports("to_ports", denied.tcp), local], verdict: drop, why },
    { matches: [udp, ports("to_ports", udpPorts(input))], verdict: leave, why: "workloads" },
    { matches: [udp, { is: "reply" }], verdict: leave, why: "replies" },
    { matches: [udp, ports("to_ports", denied.udp), local], verdict: drop, why },
  ];
  const ofWorkloads: Rule = {
    matches: [udp, ports("from_ports", udpPorts(input))],
    verdict: leave,
    why: "replies of workloads",
  };
  const toServices = (...from: readonly Match[]): Rule[] =>
    [input.vip4, ...(input.hasIpv6 ? [input.vip6] : [])].flatMap((cidr) =>
      [[tcp], [udp, { is: "in_set", set: "endpoints" } as const]].map((matches) => ({
        matches: [...matches, ...from, { is: "to", cidr } as const],
        verdict: leave,
        why: "virtual IPs",
      })),
    );
  const ofContainers = input.containerBridges.flatMap((name) =>
    toServices({ is: "in_interface", name }),
  );
  const toListeners = denied.listeners.map(
    ([cidr, port]): Rule => ({
      matches: [tcp, { is: "to", cidr }, ports("to_ports", [[port, port]])],
      verdict: leave,
      why: "egress listener",
    }),
  );
  const broadcasts: Rule[] = [
    { matches: [udp, local], verdict: leave, why: "checked before NAT" },
    { matches: [udp, { is: "transparent_socket" }], verdict: leave, why: "redirected" },
    { matches: [udp, ports("to_ports", udpPorts(input))], verdict: leave, why: "workloads" },
    { matches: [udp, ports("to_ports", denied.udp)], verdict: drop, why },
  ];
  return [
    {
      name: "default_deny_in",
      table: "mangle",
      entry: { hook: "prerouting", matches: [{ is: "not_in_loopback" }] },
      rules: [...ofContainers, ...rules].filter(hasPorts),
    },
    {
      name: "default_deny_out",
      table: "mangle",
      entry: { hook: "output", matches: [{ is: "out_loopback" }] },
      rules: [exempt(input), ofWorkloads, ...toServices(), ...toListeners, ...rules].filter(
        hasPorts,
      ),
    },
    {
      name: "default_deny_udp",
      table: "filter",
      entry: { hook: "input", matches: [udp] },
      rules: broadcasts.filter(hasPorts),
    },
  ];
}
