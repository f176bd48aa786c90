// The guard's rules for `--default-deny-ports` (ADR 108).
//
// Rule: a port in these ranges receives no new connection or flow until a Workload declares it. A
// scheduler's task is therefore closed between its start and the agent's next update.
//
// The chains run after conntrack and before NAT, so they also see ports that are published to
// containers. They drop the packet, so that a client's retransmission succeeds after the update.
import { portsText } from "../backends/nft.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import { type GuardChain, type MakeRule, OPENS } from "./chain.ts";

export function defaultDenyChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const { tcp, udp } = guard.defaultDeny;
  const deny = (match: string): string =>
    rule(`${match} fib daddr type local counter drop`, "no Workload declares the port");
  const denials = [
    ...(tcp.length === 0
      ? []
      : [deny(`${OPENS} tcp dport ${portsText(tcp)} tcp dport != @tcp_ports`)]),
    ...(udp.length === 0
      ? []
      : [
          rule("ct direction reply return", "replies"),
          deny(`udp dport ${portsText(udp)} udp dport != @udp_ports`),
        ]),
  ];
  if (denials.length === 0) return [];
  const hook = (name: string): string => `type filter hook ${name} priority -160; policy accept;`;
  return [
    {
      name: "default_deny_in",
      hook: hook("prerouting"),
      rules: [rule('iif "lo" return', "checked on output"), ...denials],
    },
    {
      name: "default_deny_out",
      hook: hook("output"),
      rules: [
        rule(`meta skuid ${guard.agentUid} return`, "the agent itself"),
        // The agent's datagrams to apps are in another conntrack zone than these replies.
        rule("udp sport @udp_ports return", "replies of workloads"),
        ...denials,
      ],
    },
  ];
}
