// The guard's rules for the ports of tasks, and for `--default-deny-ports` (docs/design/redirect.md).
//
// Rule: a port in these ranges receives no new connection or flow until a Workload declares it. A
// scheduler's task is therefore closed between its start and the agent's next update.
//
// The chains run after conntrack and before NAT, so they also see ports that are published to
// containers. They drop the packet, so that a client's retransmission succeeds after the update.
//
// Virtual IPs and egress listeners are local addresses too, but the redirect takes their traffic to
// services. Broadcast and multicast addresses are not local, but they reach a task's socket.
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { portsText } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import type { PortRange } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, OPENS, selectedChains } from "./chain.ts";

export function defaultDenyChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const { tcp, udp, listeners, tasks } = guard.defaultDeny;
  if (udp.length === 0 && tasks === undefined) return [];
  const deny = (match: string, types = "local"): string =>
    rule(`${match} fib daddr type ${types} counter drop`, "no Workload declares the port");
  const closedPorts = (protocol: "tcp" | "udp", ofHost: readonly PortRange[]): string[] =>
    [
      ...(ofHost.length > 0 ? [portsText(ofHost)] : []),
      ...(tasks?.ranges.length
        ? [`${portsText(tasks.ranges)} ${protocol} dport != @open_task_ports`]
        : []),
      ...(tasks ? ["@closed_task_ports"] : []),
    ].map((ports) => `${protocol} dport ${ports} ${protocol} dport != @${protocol}_ports`);
  const datagrams = closedPorts("udp", udp);
  const denials = [
    ...closedPorts("tcp", tcp).map((ports) => deny(`${OPENS} ${ports}`)),
    rule("ct direction reply return", "replies"),
    ...datagrams.map((ports) => deny(ports)),
  ];
  const toServices = (from: string): string[] =>
    Object.entries({ ip: guard.vip4, ip6: guard.vip6 }).flatMap(([ip, range]) =>
      ["meta l4proto tcp", `${ip} daddr . meta l4proto . th dport @endpoints_${ip}`].map((match) =>
        rule(`${from}${ip} daddr ${range} ${match} return`, "virtual IPs"),
      ),
    );
  const toListeners = listeners.map(([address, port]) =>
    rule(
      `${isIpv6Text(address) ? "ip6" : "ip"} daddr ${address} tcp dport ${port} return`,
      "egress listener",
    ),
  );
  const hook = (name: string): string => `type filter hook ${name} priority -160; policy accept;`;
  const inbound = [
    rule('iif "lo" return', "checked on output"),
    ...toServices("iifname @bridges "),
    ...denials,
  ];
  const outbound = [
    rule(`meta skuid ${guard.agentUid} return`, "the agent itself"),
    // The agent's datagrams to apps are in another conntrack zone than these replies.
    rule("udp sport @udp_ports return", "replies of workloads"),
    ...toServices(""),
    ...toListeners,
    ...denials,
  ];
  const deniable = [OPENS, "meta l4proto udp"];
  return [
    ...selectedChains("default_deny_in", deniable, inbound, rule, hook("prerouting")),
    ...selectedChains("default_deny_out", deniable, outbound, rule, hook("output")),
    {
      name: "default_deny_udp",
      hook: hook("input"),
      rules: datagrams.map((ports) => deny(ports, "{ broadcast, multicast, anycast }")),
    },
  ];
}
