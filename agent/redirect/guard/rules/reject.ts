// The guard's verdict for a packet that missed the redirect.
//
// A connection's first SYN is dropped, and only its retransmission gets a reset. The agent usually
// repairs the redirect within that second, so a reloaded firewall refuses no connection.
import { connectionKey, type GuardChain, type MakeRule, OPENS } from "./chain.ts";

/**
 * Rejections per second that get a reply. The rest of a flood is counted and dropped, which is
 * cheaper than a closed port's reply.
 */
const REFUSALS_MAX = 1_000;

/**
 * A quota that notifies the agent of a rejection. The first packet exhausts it, and the kernel
 * reports that. After a reset it reports the next one.
 */
export const NOTIFY_QUOTA = "notify";

export function rejectChain(rule: MakeRule): GuardChain {
  const forSyns = (text: (key: string, set: string) => string, why: string): string[] =>
    ["ip", "ip6"].map((ip) => rule(`${OPENS} ${text(connectionKey(ip), `@delayed_${ip}`)}`, why));
  return {
    name: "reject_packet",
    hook: "",
    rules: [
      // The first SYN was counted and rate limited. Its entry allows one reset.
      ...forSyns(
        (key, set) => `${key} ${set} delete ${set} { ${key} } reject with tcp reset`,
        "not repaired",
      ),
      rule(
        `counter name refused limit rate over ${REFUSALS_MAX}/second burst ${REFUSALS_MAX} packets drop`,
        "rate limit",
      ),
      rule(`quota name ${NOTIFY_QUOTA}`, "wakes the agent"),
      rule("update @refused_ip { ip saddr . th dport }", "record the client"),
      rule("update @refused_ip6 { ip6 saddr . th dport }", "record the client"),
      ...forSyns((key, set) => `add ${set} { ${key} } drop`, "waits for the repair"),
      rule("meta l4proto tcp reject with tcp reset", "not redirected"),
      rule("drop", ""),
    ],
  };
}
