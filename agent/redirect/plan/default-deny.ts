// Plans `--default-deny-ports`. See agent/redirect/guard/default-deny.ts for the rule.
import type { RedirectInput } from "./input.ts";
import { appPorts, exempt, local, tcp, udp } from "./parts.ts";
import type { Chain, PortRange, Rule } from "./rules.ts";
import { udpPorts } from "./udp.ts";

export interface DefaultDeny {
  readonly tcp: readonly PortRange[];
  readonly udp: readonly PortRange[];
}

/** SSH is never closed. A fail-open port must stay reachable without an agent. */
export function defaultDenyOf(input: RedirectInput): DefaultDeny {
  const { defaultDenyPorts = [], sshPorts, workloads } = input;
  const open = [...sshPorts, ...workloads.flatMap(({ openPorts = [] }) => openPorts)];
  const ranges = merged(defaultDenyPorts);
  return { tcp: open.reduce(withoutPort, ranges), udp: ranges };
}

/** nft rejects overlapping ranges. */
function merged(ranges: readonly PortRange[]): readonly PortRange[] {
  const result: [number, number][] = [];
  for (const [first, last] of ranges.toSorted((a, b) => a[0] - b[0])) {
    const previous = result.at(-1);
    if (previous !== undefined && first <= previous[1] + 1)
      previous[1] = Math.max(previous[1], last);
    else result.push([first, last]);
  }
  return result;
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
    { matches: [tcp, { is: "opens" }, ports("to_ports", denied.tcp), local], verdict: drop, why },
    { matches: [udp, ports("to_ports", udpPorts(input))], verdict: leave, why: "workloads" },
    { matches: [udp, { is: "reply" }], verdict: leave, why: "replies" },
    { matches: [udp, ports("to_ports", denied.udp), local], verdict: drop, why },
  ];
  const ofWorkloads: Rule = {
    matches: [udp, ports("from_ports", udpPorts(input))],
    verdict: leave,
    why: "replies of workloads",
  };
  return [
    {
      name: "default_deny_in",
      table: "mangle",
      entry: { hook: "prerouting", matches: [{ is: "not_in_loopback" }] },
      rules: rules.filter(hasPorts),
    },
    {
      name: "default_deny_out",
      table: "mangle",
      entry: { hook: "output", matches: [{ is: "out_loopback" }] },
      rules: [exempt(input), ofWorkloads, ...rules].filter(hasPorts),
    },
  ];
}
