// Plans the ports that are closed until a Workload declares them: those of tasks, and those of
// `--default-deny-ports`. See agent/redirect/guard/rules/default-deny.ts for the rule.
import { MESH_PORTS } from "#agent/api/options/agent-options.ts";
import { isInRanges, subtractRanges } from "#agent/base/net/port-ranges.ts";
import type { AddressPort, RedirectInput } from "./input.ts";
import { merged, rangesOf } from "./parts.ts";
import type { PortRange } from "./rules.ts";

export interface DefaultDeny {
  readonly tcp: readonly PortRange[];
  readonly udp: readonly PortRange[];
  /** The Sidecars' egress listeners at closed ports. They lead to services, not to a task. */
  readonly listeners: readonly AddressPort[];
  /** See TaskPorts. The lists change with each task, so they are sets in the kernel. */
  readonly tasks?: {
    readonly ranges: readonly PortRange[];
    readonly open: readonly number[];
    readonly closed: readonly number[];
  };
}

/** SSH is never closed. A fail-open port must stay reachable without an agent. */
export function defaultDenyOf(input: RedirectInput): DefaultDeny {
  const { defaultDenyPorts = [], sshPorts, workloads, taskPorts } = input;
  const open = rangesOf([...sshPorts, ...workloads.flatMap(({ openPorts = [] }) => openPorts)]);
  const ranges = merged(defaultDenyPorts);
  const closable = (some: readonly PortRange[] = []) =>
    subtractRanges(merged(some), [
      ...open,
      [0, 0],
      [MESH_PORTS.first, MESH_PORTS.last],
      [65_536, Infinity],
    ]);
  const listeners = workloads
    .flatMap(({ listensAt = [] }) => listensAt)
    .filter(([address]) => input.hasIpv6 || !address.includes(":"))
    .filter(([, port]) => isInRanges([...ranges, ...closable(taskPorts?.ranges)], port));
  const listOf = (some: readonly PortRange[]): number[] =>
    closable(some).flatMap(([first, last]) =>
      Array.from({ length: last - first + 1 }, (_, i) => first + i),
    );
  const tasks = taskPorts && {
    ranges: closable(taskPorts.ranges),
    open: listOf(taskPorts.open),
    closed: listOf(taskPorts.closed),
  };
  return { tcp: subtractRanges(ranges, open), udp: ranges, listeners, ...(tasks && { tasks }) };
}
