// Presents redirected connections to the host's own firewall with their original destination
// (docs/design/redirect.md).

import { REFUSED_MARK } from "#agent/os/sys/marks.ts";
import type { GuardPlan, RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { ANTI_SPOOFING } from "./anti-spoofing.ts";
import { CONTAINER_PASSED, RECORD_CONTAINER_CALL } from "./blocked-containers.ts";
import { type GuardChain, type MakeRule, spanText } from "./chain.ts";
import { passUndeclared } from "./egress.ts";
import { FIREWALL_PROBES } from "./firewall-probes.ts";
import { ADMIT, admit } from "./tproxy.ts";

/**
 * The guard's base chains evaluate a packet while it has the agent's port. Their last rule then
 * restores its original destination.
 */
export const GUARD_PRIORITY = { input: -309, output: -98 };
/** After all filter rules, and before the NAT chains of the same hook. */
const ORIG_DST_END_PRIORITY = 98;

export const TRANSLATED = "ct status dnat ct direction original";

/** The last rules of the guard's base chains. Loopback packets were already checked on output. */
export const TO_ORIG_DST = {
  input: `${TRANSLATED} iif != "lo" goto orig_dst_in`,
  output: `${TRANSLATED} goto orig_dst_out`,
};

/**
 * The first rule of a chain that checks SYNs. While the kernel replaces the guard, a packet can pass
 * both tables. The second one would see the original destination, and reject a valid client.
 */
export const TO_REDIRECTED_DST = `${TRANSLATED} jump redirected_dst`;

/**
 * One range, because nft 1.0.6 lists a set of such ports in a form that it cannot load. Other
 * programs' connections in this range get the destination that they already have.
 */
export const redirectedPorts = ({ listenerPorts, containerPort }: GuardPlan): string =>
  spanText([...listenerPorts, [containerPort]]);

/**
 * The host's filter rules refer to the address and port that the client dialled, not the agent's. A
 * redirected packet therefore carries its original destination while it passes those rules, and the
 * agent's again afterwards.
 */
export function origDstChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const { listenerPorts, containerPort } = guard;
  const all = redirectedPorts(guard);
  // One rule for each range, because a set of ranges needs a tree lookup. Workloads' ports come first.
  const listeners = listenerPorts
    .toSorted(([a], [b]) => a - b)
    .map(([first, last]) => (first === last ? `${first}` : `${first}-${last}`));
  const toOriginal = listeners.flatMap((range) =>
    ["ip", "ip6"].map((ip) =>
      rule(
        `tcp dport ${range} ${ip} daddr set ct original ${ip} daddr tcp dport set ct original proto-dst return`,
        "original destination",
      ),
    ),
  );
  const toRedirected = ["ip", "ip6"].map((ip) =>
    rule(
      `meta l4proto tcp ct reply proto-src ${all} ${ip} daddr set ct reply ${ip} saddr tcp dport set ct reply proto-src return`,
      "redirected destination",
    ),
  );
  // Firewalls drop packets for another machine's address. ufw does so before it evaluates any user
  // rule. Virtual IPs are local, but stand for other machines too.
  const containersToOriginal = ["ip", "ip6"].flatMap((ip) => {
    const called = `${ip} version ${ip === "ip" ? 4 : 6} tcp dport ${containerPort}`;
    const vips = ip === "ip" ? guard.vip4 : guard.vip6;
    return [
      rule(`${called} ct original ${ip} daddr ${vips} ${RECORD_CONTAINER_CALL}`, "virtual IPs"),
      rule(`${called} ${ip} daddr set ct original ${ip} daddr`, "containers"),
      rule(
        `${called} fib daddr type != local ${ip} daddr set ct reply ${ip} saddr ${RECORD_CONTAINER_CALL}`,
        "",
      ),
      rule(`${called} tcp dport set ct original proto-dst`, ""),
    ];
  });
  // A firewall that admits only the container port must pass refusals too.
  const refusedToContainerPort = rule(
    `meta mark ${hex(REFUSED_MARK)} iifname @bridges tcp dport ${all} tcp dport set ${containerPort}`,
    "like an accepted SYN",
  );
  const restore = rule(`${TRANSLATED} goto redirected_dst`, "");
  const end = (hook: string): string =>
    `type filter hook ${hook} priority ${ORIG_DST_END_PRIORITY}; policy accept;`;
  return [
    {
      name: "orig_dst_in",
      hook: "",
      rules: [refusedToContainerPort, ...toOriginal, ...containersToOriginal],
    },
    { name: "orig_dst_out", hook: "", rules: toOriginal },
    { name: "redirected_dst", hook: "", rules: toRedirected },
    { name: "admit", hook: "", rules: admit(rule) },
    {
      name: "orig_dst_in_end",
      hook: end("input"),
      rules: [
        rule(ANTI_SPOOFING.restore("iif"), ""),
        passUndeclared(rule),
        rule('iif "lo" return', "checked on output"),
        rule(FIREWALL_PROBES.afterInput, ""),
        rule(ANTI_SPOOFING.learn, ""),
        rule(ADMIT, ""),
        ...(guard.hasBridges ? [rule(CONTAINER_PASSED, "")] : []),
        restore,
      ],
    },
    {
      name: "orig_dst_out_end",
      hook: end("output"),
      rules: [
        rule(ANTI_SPOOFING.restore("oif"), ""),
        restore,
        rule(FIREWALL_PROBES.afterOutput, ""),
      ],
    },
  ];
}
