// Matches of the mesh's destinations, which the guard's rules for TCP and UDP share.

import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { type GuardChain, type MakeRule, OPENS } from "./chain.ts";

/**
 * Only the agent receives traffic for a virtual IP. These addresses are local, so a packet that
 * missed the redirect would reach a wildcard socket on the same port.
 * `match` extends the address match.
 */
export const refuseVirtualIps = (
  plan: RedirectPlan,
  rule: MakeRule,
  match = (toVip: string) => toVip,
): string[] =>
  toVirtualIps(plan).map((toVip) => rule(`${match(toVip)} goto refuse`, "virtual IPs"));
export const toVirtualIps = ({ guard }: Pick<RedirectPlan, "guard">): string[] => [
  `ip daddr ${guard.vip4}`,
  `ip6 daddr ${guard.vip6}`,
];

/** A container runtime translates such a packet too, if it publishes the same port. */
export const refuseForwardedVirtualIps = (plan: RedirectPlan, rule: MakeRule): string[] =>
  [OPENS, "meta l4proto udp ct state new"].flatMap((match) =>
    refuseVirtualIps(plan, rule, (toVip) => `${match} ct original ${toVip}`),
  );

/**
 * Matches port conflicts: addresses where another program listens on a workload's port. Older
 * kernels lack these expressions, so the rules exist only when needed.
 */
export const conflictRules = (
  { guard }: RedirectPlan,
  rule: MakeRule,
  verdict: string,
): string[] =>
  guard.portConflicts.length === 0 ? [] : CONFLICTS.map((match) => rule(`${match} ${verdict}`, ""));
export const CONFLICTS = ["ip", "ip6"].map(
  (ip) => `${ip} daddr . meta l4proto . th dport @conflicts_${ip}`,
);

/**
 * If the other program's socket is gone, the workload's wildcard socket may now receive there. The
 * kernel sees that before the agent does.
 */
export const conflictChain = ({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] =>
  guard.portConflicts.length === 0
    ? []
    : [
        {
          name: "port_conflict",
          hook: "",
          rules: [
            rule("socket wildcard 0 return", "another program"),
            rule(`${OPENS} goto refuse`, ""),
            rule("meta l4proto udp goto refuse", ""),
          ],
        },
      ];

export const TO_ENDPOINTS = ["ip", "ip6"].map(
  (ip) => `${ip} daddr . meta l4proto . th dport @endpoints_${ip}`,
);
