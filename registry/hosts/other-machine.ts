// Keeps a join token from replacing a running host. A busy agent misses pings, and every agent is
// between two sessions at times. So one recent sign of the host rejects the join.
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { Clock } from "#agent/base/clock.ts";
import { type Candidate, RECONNECT_MAX_MS } from "#registry/push/clone-detector.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";

interface OtherMachineDeps {
  readonly hub: Pick<Hub, "recordOf" | "cloneDetector">;
  readonly meshSessions: Pick<MeshSessions, "liveElsewhere">;
  readonly clock: Clock;
  /** This server's start, on the monotonic clock. */
  readonly startedMs: number;
  isElsewhere(host: string): Promise<boolean>;
  members(): readonly Pick<MemberReport, "name" | "status" | "isDown">[];
}

interface OtherMachine {
  /** Undefined means loopback. */
  readonly remoteAddress?: string | undefined;
  /** Set if the server has just started, and needs this long to tell whether the machine runs. */
  readonly waitMs?: number;
}

/** The machine that runs as this host, unless it is the joining one. */
export async function findOtherMachine(
  { hub, meshSessions, isElsewhere, members, clock, startedMs }: OtherMachineDeps,
  { host, remoteAddress }: Candidate,
): Promise<OtherMachine | undefined> {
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
  if (isRunning) return { remoteAddress: record.addresses[0] };
  const uptimeMs = clock.nowMs() - startedMs;
  const joinedAgoMs = clock.wallMs() - record.joinedAtMs;
  const hasJoinedSinceStart = joinedAgoMs >= 0 && joinedAgoMs <= uptimeMs;
  const waitMs = RECONNECT_MAX_MS - uptimeMs;
  return waitMs > 0 && !hasJoinedSinceStart ? { waitMs } : undefined;
}
