// Queues a connection's SYN until the agent has checked that a server listens at its destination
// (docs/design/redirect.md). connect() therefore fails when and how it would without a mesh. No result is
// cached, because a server may stop listening after any connection (ADR 136).
//   nfqueue_{out,in}    SYNs to the mesh -> nfqueue; containers use nfqueue_containers
//   nfqueue             -> the agent's queue (agent/os/netlink/nfqueue.ts); without an agent the packet passes
//   connect_probe       drops the last ACK of a probe's handshake, so that no server accepts it
//   owner, in           a packet marked REFUSED_MARK -> a closed port, for which the kernel sends the reset
//   guard               a packet marked UNREACHABLE_MARK -> "host unreachable"

import { PROBE_BIT, REFUSED_MARK, UNREACHABLE_MARK } from "#agent/os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { local, rangesOf, skipPortConflicts, tcp, toApps } from "./parts.ts";
import type { Chain, Match, Rule } from "./rules.ts";

const hold = { is: "call", chain: "nfqueue" } as const;
const leave = { is: "return" } as const;
/**
 * A queued packet keeps its conntrack entry, even if the agent deletes that entry meanwhile. If the
 * entry is older than the redirect, the guard would then reject the packet (guard/apply.ts).
 */
const retransmitted: Rule = {
  matches: [tcp, { is: "confirmed" }],
  verdict: leave,
  why: "retransmitted SYN",
};

/**
 * Queues every SYN that the chain `out` would redirect to the agent's listeners. Its first rule
 * exempts the agent's own connections, including those made on a client's behalf. `more` has the
 * rules that queue further SYNs: of containers, and to dynamic ports.
 */
export function planHolds(
  input: RedirectInput,
  out: Chain,
  more: Record<"outbound" | "inbound", readonly Rule[]>,
): Chain[] {
  const syn = { is: "syn" } as const;
  const [exempt, ...redirected] = out.rules;
  const lastHeld = redirected.findLastIndex(({ verdict }) => verdict.is === "call");
  const apps = rangesOf(input.workloads.flatMap((one) => one.appPorts));
  return [
    planProbes(input),
    {
      name: "nfqueue",
      table: "mangle",
      entry: undefined,
      rules: [{ matches: [tcp], verdict: { is: "hold" }, why: "connect check by the agent" }],
    },
    {
      name: "nfqueue_out",
      table: "mangle",
      isLate: true,
      entry: { hook: "output", matches: [tcp, syn] },
      rules: [
        ...(exempt === undefined ? [] : [exempt]),
        retransmitted,
        ...more.outbound,
        ...redirected.slice(0, lastHeld + 1).map((rule) => ({
          ...rule,
          verdict: rule.verdict.is === "call" ? hold : leave,
        })),
      ],
    },
    {
      name: "nfqueue_in",
      table: "mangle",
      isLate: true,
      entry: { hook: "prerouting", matches: [tcp, { is: "not_in_loopback" }, syn] },
      rules: [
        retransmitted,
        ...(apps.length > 0 ? [...skipPortConflicts(input, "tcp"), ...toApps(apps, hold)] : []),
        ...more.inbound,
      ],
    },
  ];
}

const planProbes = ({ agentUid: uid }: RedirectInput): Chain => ({
  name: "connect_probe",
  table: "raw",
  entry: { hook: "output", matches: [{ is: "marked", mark: PROBE_BIT, mask: PROBE_BIT }] },
  rules: [
    {
      matches: [tcp, { is: "mid_connection" }, { is: "owner", owner: { is: "uid", uid } }],
      verdict: { is: "drop" },
      why: "the server must not accept a probe",
    },
  ],
});

/** Rejects with "host unreachable" where the guard cannot. */
export const unreachable: Rule = {
  matches: [tcp, { is: "marked", mark: UNREACHABLE_MARK }],
  verdict: { is: "unreachable" },
  why: "destination host is unreachable",
};

const refused: readonly Match[] = [tcp, { is: "marked", mark: REFUSED_MARK }];

/**
 * Adds the rules that lead a SYN refused by the agent to a closed port. It gets the address that an
 * accepted SYN would get, so that the guard and the host's firewall treat both alike.
 */
export function withRefused(
  { listenerRange: [, port], containerBridges }: RedirectInput,
  chain: Chain,
): Chain {
  const redirect = (...more: readonly Match[]): Rule => ({
    matches: [...refused, ...more],
    verdict: { is: "redirect", port },
    why: "no listener at the destination",
  });
  const outbound: Rule[] = [
    // The ICMP error must refer to the dialled address. For a redirected packet it would not reach
    // the client.
    { matches: unreachable.matches, verdict: leave, why: "the guard rejects it" },
    redirect(),
  ];
  const inbound: Rule[] = [
    ...containerBridges.map((name) => redirect({ is: "in_interface", name })),
    {
      matches: [...refused, local],
      verdict: { is: "change_port", port },
      why: "no listener on this host",
    },
  ];
  const refusals = chain.name === "owner" ? outbound : inbound;
  return { ...chain, rules: [...refusals, ...chain.rules] };
}

export const isQueue = ({ name }: Chain): boolean => ["nfqueue", "nfqueue_required"].includes(name);

/** For kernels that do not support the queue rule. */
export const withoutHolds = (chains: readonly Chain[]): Chain[] =>
  chains.map((chain) => (isQueue(chain) ? { ...chain, rules: [] } : chain));
