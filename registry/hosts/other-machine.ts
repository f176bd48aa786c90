// Keeps a join token from replacing a running host. A busy agent misses pings, and every agent is
// between two sessions at times. So one recent sign of the host rejects the join.
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { Candidate } from "#registry/push/clone-detector.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";

interface OtherMachineDeps {
  readonly hub: Pick<Hub, "recordOf" | "cloneDetector">;
  readonly meshSessions: Pick<MeshSessions, "liveElsewhere">;
  isElsewhere(host: string): Promise<boolean>;
  members(): readonly Pick<MemberReport, "name" | "status" | "isDown">[];
}

/** The machine that runs as this host, unless it is the joining one. No address means loopback. */
export async function findOtherMachine(
  { hub, meshSessions, isElsewhere, members }: OtherMachineDeps,
  { host, remoteAddress }: Candidate,
): Promise<{ readonly remoteAddress?: string | undefined } | undefined> {
  const record = hub.recordOf(host);
  if (record === undefined || record.addresses.includes(remoteAddress ?? "")) return undefined;
  const isListed = await isElsewhere(host).catch(() => false); // no host can join anyway while Consul is unavailable
  const remote = isListed ? (await meshSessions.liveElsewhere(host)).sessions : [];
  const sessions = [hub.cloneDetector.recentHolderOf(host), ...remote].filter(
    (one) => one !== undefined,
  );
  if (sessions.length > 0) return sessions.find((one) => one.remoteAddress !== remoteAddress);
  const isGossiping = members().some(
    ({ name, status, isDown }) =>
      name === host && !isDown && (status === "alive" || status === "suspect"),
  );
  // A host with a pinned address may itself join from another one, while the list is stale.
  const isRunning = isGossiping || (isListed && record.areAddressesPinned === false);
  return isRunning ? { remoteAddress: record.addresses[0] } : undefined;
}
