// The kernel holds a connection's first packet until the agent knows whether somebody listens where it goes, so that connect() fails when and
// as it does without a mesh. For a second after that it asks no more. docs/decisions/0050-connect-fails-as-before.md.
//   hold_out, hold_in   first packets to the mesh -> held; those of containers by hold_containers (containers.ts)
//   held                -> the agent's queue (agent/os/netlink/nfqueue.ts); without an agent the packet goes on
//   owner, in           a packet marked REFUSED_MARK -> a port on which nobody listens, which the kernel answers itself
//   guard               a packet marked UNREACHABLE_MARK -> "host unreachable"

import { REFUSED_MARK, UNREACHABLE_MARK } from "../../os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { local, rangesOf, skipPortConflicts, tcp } from "./parts.ts";
import type { Chain, Match, Rule } from "./rules.ts";

const hold = { is: "call", chain: "held" } as const;
const leave = { is: "return" } as const;
const known: Rule = {
  matches: [tcp, { is: "in_set", set: "up" }],
  verdict: leave,
  why: "answered a moment ago",
};

const appsOf = (input: RedirectInput): Match[] => [
  tcp,
  { is: "to_ports", ports: rangesOf(input.workloads.flatMap((one) => one.appPorts)) },
  local,
];

/** `out`: what it leads to the agent's listeners is held before. Its first rule lets the agent's own connections go, those in a caller's name among them.
 *  `ofContainers`: what holds theirs. */
export function planHolds(
  input: RedirectInput,
  out: Chain,
  ofContainers: readonly Rule[],
): Chain[] {
  const syn = { is: "syn" } as const;
  const [exempt, ...redirected] = out.rules;
  const why = "workloads of this host";
  return [
    {
      name: "held",
      table: "mangle",
      entry: undefined,
      rules: [{ matches: [tcp], verdict: { is: "hold" }, why: "the agent decides" }],
    },
    {
      name: "hold_out",
      table: "mangle",
      isLate: true,
      entry: { hook: "output", matches: [tcp, syn] },
      rules: [
        ...(exempt === undefined ? [] : [exempt]),
        known,
        ...redirected.map((rule) => ({
          ...rule,
          verdict: rule.verdict.is === "call" ? hold : leave,
        })),
      ],
    },
    {
      name: "hold_in",
      table: "mangle",
      isLate: true,
      entry: { hook: "prerouting", matches: [tcp, { is: "not_in_loopback" }, syn] },
      rules: [
        known,
        ...(hasApps(input)
          ? [...skipPortConflicts(input, "tcp"), { matches: appsOf(input), verdict: hold, why }]
          : []),
        ...ofContainers,
      ],
    },
  ];
}

const hasApps = ({ workloads }: RedirectInput): boolean =>
  workloads.some(({ appPorts }) => appPorts.length > 0);

/** In chains of type nat, before their redirect. */
export const noteUp: Rule = {
  matches: [tcp, { is: "marked", mark: 0 }],
  verdict: { is: "note_up" },
  why: "the agent lets it in",
};
/** The same where connections to other ports pass, too. */
export const noteApps = (input: RedirectInput): Rule[] =>
  hasApps(input) ? [{ ...noteUp, matches: [...appsOf(input), { is: "marked", mark: 0 }] }] : [];

/** Where the guard cannot say it. */
export const unreachable: Rule = {
  matches: [tcp, { is: "marked", mark: UNREACHABLE_MARK }],
  verdict: { is: "unreachable" },
  why: "the host called is away",
};

/** What the agent refuses finds nobody. */
export const withRefused = (
  { listenerRange }: RedirectInput,
  chain: Chain,
  notes: readonly Rule[] = [],
): Chain => ({
  ...chain,
  rules: [
    // The kernel's answer must be about the address that was dialled: from a redirected packet it would not find its way back.
    ...(chain.name === "owner"
      ? [{ matches: unreachable.matches, verdict: leave, why: "the guard answers" }]
      : []),
    {
      matches: [tcp, { is: "marked", mark: REFUSED_MARK }],
      verdict: { is: "redirect", port: listenerRange[1] },
      why: "nobody listens there",
    },
    ...notes,
    ...chain.rules,
  ],
});

/** For kernels in which the rule that holds packets cannot be written. */
export const withoutHolds = (chains: readonly Chain[]): Chain[] =>
  chains.map((chain) => (chain.name === "held" ? { ...chain, rules: [] } : chain));
