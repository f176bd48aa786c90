// Checks the gossip pool from this agent's point of view.

import { GOSSIP_PORT } from "#agent/api/schema/constants.ts";
import { SERVER_MEMBER, wrongClockOf } from "#agent/api/session/gossip.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { agentOf, type Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";
import { clockSkewText } from "#cli/output/output.ts";

const { ok, warning } = findingsFor("gossip");
const NAMED_MAX = 5;
/** Until this uptime, it is normal to have received nothing from a member. */
const FIRST_SECONDS = 10;

export function checkGossip(facts: Facts): readonly Finding[] {
  const agent = agentOf(facts);
  if (agent === undefined) return [];
  const { members, unlisted = 0 } = agent.members;
  const size = members.length + unlisted;
  if (size === 0) return [ok("pool", "this host is the only gossip member")];
  const named = (names: readonly string[]): string => formatList(names, NAMED_MAX);
  if (agent.status.uptimeSeconds < FIRST_SECONDS)
    return [ok("pool", `${size} other members; the agent has only just started`)];
  // A server in another network may be reachable only by HTTPS.
  const mayBeCrossNetwork = ({ name }: { readonly name: string }): boolean =>
    name === SERVER_MEMBER && facts.gateways.length > 0;
  const neverSeen = members
    .filter((member) => member.status === "unknown" && !mayBeCrossNetwork(member))
    .map(({ name }) => name);
  const wrong = members.filter((member) => wrongClockOf(member) !== undefined);
  const down = members
    .filter((member) => member.isDown && !wrong.includes(member))
    .map(({ name }) => name);
  const open = `open ${GOSSIP_PORT} (a server's ${GOSSIP_PORT + 1}), UDP and TCP, between this host and them`;
  const findings = [
    ...(neverSeen.length > 0
      ? [warning("never-seen", `no gossip was ever received from: ${named(neverSeen)}`, open)]
      : []),
    ...(wrong.length > 0
      ? [
          warning(
            "clocks",
            `these hosts get no traffic because their clocks are wrong: ${named(wrong.map(({ name, clockAheadMs = 0 }) => `${name} (${clockSkewText(clockAheadMs)})`))}`,
            "set the clocks of those hosts: timedatectl set-ntp true; chronyc makestep",
          ),
        ]
      : []),
    ...(down.length > 0
      ? [
          warning(
            "down",
            `these hosts are down and get no traffic from this host: ${named(down)}`,
            "meshctl host members --agent # then run `meshctl check` on those hosts",
          ),
        ]
      : []),
  ];
  const reachable = unlisted === 0 ? size : `${members.length} of ${size}`;
  return findings.length > 0 ? findings : [ok("pool", `${reachable} other members are reachable`)];
}
