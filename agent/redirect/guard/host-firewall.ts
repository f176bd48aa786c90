// Presents redirected connections to the host's own firewall with their original destination (ADR
// 56).

import { portsText } from "../backends/nft.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import type { GuardChain, MakeRule } from "./chain.ts";
import { admit } from "./firewalld.ts";

/**
 * The guard evaluates packets before their destination is restored, so it sees the agent's port.
 */
export const GUARD_PRIORITY = { input: -310, output: -99 };
const ORIG_DST_PRIORITY = { input: -309, output: -98 };
/** After all filter rules, and before the NAT chains of the same hook. */
const ORIG_DST_END_PRIORITY = 98;

/**
 * Name prefix of these chains. They use no set, and are in place immediately when the guard is
 * recreated.
 */
export const ORIG_DST_PREFIX = "orig_dst";

/**
 * The host's filter rules refer to the address and port that the client dialled, not the agent's. A
 * redirected packet therefore carries its original destination while it passes those rules, and the
 * agent's again afterwards.
 */
export function origDstChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const { listenerPorts, containerPort } = guard;
  const listeners = portsText(listenerPorts);
  // One range, because nft 1.0.6 lists a set of such ports in a form that it cannot load. Other
  // programs' connections in this range get the destination that they already have.
  const ports = [...listenerPorts.flat(), containerPort];
  const all = `${Math.min(...ports)}-${Math.max(...ports)}`;
  const original = "ct direction original";
  const toOriginal = ["ip", "ip6"].map((ip) =>
    rule(
      `tcp dport ${listeners} ${original} ${ip} daddr set ct original ${ip} daddr tcp dport set ct original proto-dst`,
      "original destination",
    ),
  );
  const toRedirected = ["ip", "ip6"].map((ip) =>
    rule(
      `${original} meta l4proto tcp ct reply proto-src ${all} ${ip} daddr set ct reply ${ip} saddr tcp dport set ct reply proto-src`,
      "redirected destination",
    ),
  );
  // Firewalls drop packets for another machine's address. ufw does so before it evaluates any user
  // rule.
  const containersToOriginal = ["ip", "ip6"].flatMap((ip) => {
    const called = `${ip} version ${ip === "ip" ? 4 : 6} tcp dport ${containerPort} ${original}`;
    return [
      rule(`${called} ${ip} daddr set ct original ${ip} daddr`, "containers"),
      rule(`${called} fib daddr type != local ${ip} daddr set ct reply ${ip} saddr return`, ""),
      rule(`${called} tcp dport set ct original proto-dst`, ""),
    ];
  });
  const byLoopback = rule('iif "lo" return', "checked on output");
  const otherwise = rule("ct status & dnat == 0 return", "all other packets");
  const chain = (name: string, hook: string, priority: number, rules: string[]): GuardChain => ({
    name: `${ORIG_DST_PREFIX}_${name}`,
    hook: `type filter hook ${hook} priority ${priority}; policy accept;`,
    rules,
  });
  return [
    chain("in", "input", ORIG_DST_PRIORITY.input, [
      byLoopback,
      otherwise,
      ...toOriginal,
      ...containersToOriginal,
    ]),
    chain("in_end", "input", ORIG_DST_END_PRIORITY, [
      byLoopback,
      ...admit(rule),
      otherwise,
      ...toRedirected,
    ]),
    chain("out", "output", ORIG_DST_PRIORITY.output, [otherwise, ...toOriginal]),
    chain("out_end", "output", ORIG_DST_END_PRIORITY, [otherwise, ...toRedirected]),
  ];
}
