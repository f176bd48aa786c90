// The guard's rules for dynamic ports (docs/design/redirect.md).
//
// Rule: a workload's listener in its ranges completes a handshake only with the agent's inbound
// path. The SYN-ACK has the listener's owner, so the rule holds from listen() on, without an agent.
import { APP_MARK, DYNAMIC_APP_MARK, DYNAMIC_MARK } from "#agent/os/sys/marks.ts";
import { portsText, SYN_BIT } from "#agent/redirect/backends/nft.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, OPENS, SHARED } from "./chain.ts";
import { LOCAL_LABEL } from "./egress.ts";

/** Conntrack label on the agent's connections to apps for clients that passed the policies. */
const AUTHORIZED_LABEL = 110;
const NO_SYN = "tcp flags & syn == 0";

/**
 * Declares the sets that the rules fill:
 *   dynamic_ports   ports from which a workload recently sent a SYN-ACK
 *   dynamic_ip[6]   destinations of redirected connections, for longer than conntrack's 5 days
 */
export const dynamicSets = ({ guard }: RedirectPlan): string[] =>
  guard.dynamicListeners === undefined
    ? []
    : [
        ["dynamic_ports", "inet_service", "5m"],
        ["dynamic_ip", "ipv4_addr . inet_service", "14d"],
        ["dynamic_ip6", "ipv6_addr . inet_service", "14d"],
      ].map(
        ([name, type, timeout]) =>
          `set ${name} { type ${type}; size 262144; flags dynamic,timeout; timeout ${timeout}; }`,
      );

export function dynamicChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const { dynamicListeners, agentUid } = guard;
  if (dynamicListeners === undefined) return [];
  const appMarks = `{ ${hex(APP_MARK)}, ${hex(DYNAMIC_APP_MARK)} }`;
  return [
    {
      name: "dynamic_listener",
      hook: "",
      rules: [
        rule("update @dynamic_ports { tcp sport }", ""),
        rule(`ct label ${AUTHORIZED_LABEL} return`, "replies to the agent"),
        rule(`tcp sport @tcp_ports ct label ${LOCAL_LABEL} return`, "declared ports"),
        rule("counter reject with tcp reset", "not redirected"),
      ],
    },
    {
      name: "dynamic_synack",
      hook: "",
      rules: [
        ...dynamicListeners.map(({ uid, ranges }) =>
          rule(`meta skuid ${uid} tcp sport ${portsText(ranges)} goto dynamic_listener`, ""),
        ),
        rule("meta skuid >= 0 return", "another program"),
        // A SYN cookie has no owner. It needs a full SYN queue, whose SYN-ACKs have listed the port.
        rule("tcp sport @dynamic_ports goto dynamic_listener", "SYN cookies"),
      ],
    },
    {
      name: "dynamic_out",
      hook: "",
      rules: [
        rule("tcp flags & (syn | ack) == (syn | ack) goto dynamic_synack", ""),
        rule(
          `${OPENS} meta skuid ${agentUid} meta mark ${appMarks} ct label set ${AUTHORIZED_LABEL}`,
          "agent to app",
        ),
        rule(`meta skuid ${agentUid} return`, "the agent itself"),
        ...["ip", "ip6"].flatMap((ip) => {
          const [key, set] = [`${ip} daddr . tcp dport`, `@dynamic_${ip}`];
          return [
            rule(`meta mark ${hex(DYNAMIC_MARK)} ${OPENS} update ${set} { ${key} }`, ""),
            rule(`ct status dnat ${key} ${set} update ${set} { ${key} }`, ""),
            rule(
              `ct state new,invalid tcp flags & (syn | rst) == 0 ${key} ${set} goto unlisted`,
              "conntrack lost the redirect",
            ),
          ];
        }),
      ],
    },
    {
      ...SHARED.beforeNat,
      // All rules of `dynamic_out` need a SYN, a translated connection or a lost one.
      rules: [
        `${SYN_BIT} meta l4proto tcp jump dynamic_out`,
        `ct status dnat ${NO_SYN} jump dynamic_out`,
        `ct state new,invalid ${NO_SYN} jump dynamic_out`,
      ].map((text) => rule(text, "")),
    },
  ];
}
