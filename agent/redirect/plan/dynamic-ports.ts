// The rules for dynamic ports (docs/design/redirect.md). No rule knows which ports a workload has, so
// the agent's queue gets each SYN in the ranges, and marks those to redirect.
import { type PortRange, subtractRanges } from "#agent/base/net/port-ranges.ts";
import { APP_MARK, DYNAMIC_APP_MARK, DYNAMIC_MARK } from "#agent/os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { appPorts, exempt, merged, ownerRules, rangesOf, tcp, toApps } from "./parts.ts";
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

export const holdPeerRanges = ({ dynamicPeers = [] }: RedirectInput): Rule[] =>
  [...Map.groupBy(dynamicPeers, ({ address }) => address)].map(([cidr, peers]) => ({
    matches: [
      tcp,
      { is: "to", cidr },
      { is: "to_ports", ports: merged(peers.flatMap(({ ranges }) => ranges)) },
    ],
    verdict: hold,
    why: "dynamic ports",
  }));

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

/** The iptables fallback for agent/redirect/guard/dynamic-ports.ts. */
export const planDynamicRefusals = (input: RedirectInput): Chain[] => [
  ...planFlowRefusals(input),
  ...planListenerRefusals(input),
];

/** Resets a workload's connection to a peer's range if conntrack has lost it. It may have been redirected. */
function planFlowRefusals(input: RedirectInput): Chain[] {
  const verdict = { is: "call", chain: "refuse_owner" } as const;
  const rules = holdPeerRanges(input).map((rule) => ({ ...rule, verdict }));
  if (rules.length === 0) return [];
  const owners = ownerRules(input, tcp, () => ({ is: "call", chain: "refuse_flow" }));
  const entry = { hook: "output", matches: [tcp, { is: "not_established" }] } as const;
  return [
    { name: "refuse_owner", table: "filter", entry: undefined, rules: owners },
    { name: "refuse_peer_flow", table: "filter", entry, rules: [exempt(input), ...rules] },
  ];
}

/**
 * A SYN-ACK has the mark of its SYN
 * (tcp_fwmark_accept). A SYN cookie has no owner, so none passes in the ranges.
 */
function planListenerRefusals(input: RedirectInput): Chain[] {
  const synack = [tcp, { is: "synack" }] as const;
  const verdict = { is: "reset" } as const;
  const refusals = dynamicListenersOf(input).flatMap(({ uid, ranges }): Rule[] => {
    const ports = subtractRanges(ranges, appPorts(input));
    const owner = { is: "owner", owner: { is: "uid", uid } } as const;
    const matches = [...synack, owner, { is: "from_ports", ports }] as const;
    return ports.length === 0 ? [] : [{ matches, verdict, why: "dynamic ports" }];
  });
  if (refusals.length === 0) return [];
  const rules: Rule[] = [
    exempt(input),
    ...[APP_MARK, DYNAMIC_APP_MARK].map(
      (mark): Rule => ({
        matches: [...synack, { is: "marked", mark }],
        verdict: { is: "return" },
        why: "replies to the agent",
      }),
    ),
    { matches: [tcp, { is: "marked", mark: DYNAMIC_APP_MARK }], verdict, why: "reused app socket" },
    ...refusals,
    {
      matches: [{ is: "not_uid", uid: input.agentUid }],
      verdict: { is: "return" },
      why: "another program",
    },
    ...refusals.map(({ matches }) => ({
      matches: matches.filter(({ is }) => is !== "owner"),
      verdict,
      why: "SYN cookies",
    })),
  ];
  const entry = { hook: "output", matches: [tcp, { is: "handshake" }] } as const;
  return [{ name: "refuse_dynamic", table: "filter", entry, rules }];
}
