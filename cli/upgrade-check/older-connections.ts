// Finds the connections that are older than their port's declaration. 0.1.0 resets them only for
// STRICT, and this release for any policy (agent/redirect/old-connections.ts).
import { formatList } from "#agent/base/format/list-format.ts";
import type { HostBeforeUpgrade, Obstacle } from "./obstacle.ts";

const LISTED_MAX = 10;

export async function olderConnections({ bypasses = [] }: HostBeforeUpgrade): Promise<Obstacle[]> {
  if (bypasses.length === 0) return [];
  const connections = bypasses.map(({ caller, app }) => `${caller} -> ${app}`);
  return [
    {
      problem: `These open connections bypass their port's policy, and will be reset: ${formatList(connections, LISTED_MAX)}`,
      remedy: "Make their clients reconnect, and check that the policy admits them.",
    },
  ];
}
