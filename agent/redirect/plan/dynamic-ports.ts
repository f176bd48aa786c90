// The rules for dynamic ports (docs/design/redirect.md). No rule knows which ports a workload has, so
// the agent's queue gets each SYN in the ranges, and marks those to redirect.
import { type PortRange, subtractRanges } from "#agent/base/net/port-ranges.ts";
import { DYNAMIC_MARK } from "#agent/os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { merged, ownerRules, rangesOf, tcp, toApps } from "./parts.ts";
import type { Chain, Rule, Verdict } from "./rules.ts";

/** The listeners of this user in these ranges accept only the agent. */
export interface DynamicListeners {
  readonly uid: number;
  readonly ranges: readonly PortRange[];
}

export function dynamicListenersOf({ workloads, sshPorts }: RedirectInput): DynamicListeners[] {
  const open = rangesOf([...sshPorts, ...workloads.flatMap(({ openPorts = [] }) => openPorts)]);
  return workloads.flatMap(({ owner, dynamicPorts = [] }) => {
    const ranges = subtractRanges(merged(dynamicPorts), open);
    return owner?.is === "uid" && ranges.length > 0 ? { uid: owner.uid, ranges } : [];
  });
}

export const hasDynamicPorts = (input: RedirectInput): boolean =>
  input.dynamicPeers !== undefined || dynamicListenersOf(input).length > 0;

const hold = { is: "call", chain: "nfqueue" } as const;

export const holdOwnRanges = (input: RedirectInput): Rule[] =>
  toApps(merged(dynamicListenersOf(input).flatMap(({ ranges }) => ranges)), hold);

export const holdPeerRanges = (
  { dynamicPeers = [] }: RedirectInput,
  chain: "nfqueue" | "nfqueue_owner" | "nfqueue_required",
): Rule[] =>
  [...Map.groupBy(dynamicPeers, ({ address }) => address)].map(([cidr, peers]) => ({
    matches: [
      tcp,
      { is: "to", cidr },
      { is: "to_ports", ports: merged(peers.flatMap(({ ranges }) => ranges)) },
    ],
    verdict: { is: "call", chain },
    why: "dynamic ports",
  }));

/** Without an agent, a workload's SYN is dropped, because an impersonator would receive plaintext. */
export function planPeerHolds(input: RedirectInput): Chain[] {
  if (input.dynamicPeers === undefined) return [];
  const owners = ownerRules(input, tcp, () => ({ is: "call", chain: "nfqueue_required" }));
  const others = { matches: [tcp], verdict: hold, why: "other programs" };
  const required: Rule = { ...others, verdict: { is: "hold", isRequired: true }, why: "workloads" };
  return [
    { name: "nfqueue_required", table: "mangle", entry: undefined, rules: [required] },
    { name: "nfqueue_owner", table: "mangle", entry: undefined, rules: [...owners, others] },
  ];
}

export const toDynamicPorts = (
  input: RedirectInput,
  verdict: Verdict,
  ...more: Rule["matches"]
): Rule[] =>
  hasDynamicPorts(input)
    ? [
        {
          matches: [tcp, { is: "marked", mark: DYNAMIC_MARK }, ...more],
          verdict,
          why: "dynamic ports",
        },
      ]
    : [];
