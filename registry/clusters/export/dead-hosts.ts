// Distinguishes dead hosts from a partition of this server. Gossip notices a partition one host at a
// time, so its other members still count as alive. Only a new response from them is evidence.
import type { Clock } from "#agent/base/clock.ts";

const PINGS_MAX = 5;
/** systemd queues the connections of a restarting agent, which is better than no endpoint. */
const RESTART_MS = 60_000;

interface DeadHostsDeps {
  readonly clock: Pick<Clock, "wallMs">;
  members(): readonly {
    name: string;
    status: string;
    isDown: boolean;
    sinceMs?: number | undefined;
  }[];
  readonly meshSessions: {
    liveHere(host: string): Promise<object | undefined>;
    liveElsewhere(host: string): Promise<{ readonly sessions: readonly object[] }>;
  };
}

/** The pool must agree, because pods may reach a host that this server cannot. */
export const findDownHosts = ({ members }: Pick<DeadHostsDeps, "members">): string[] =>
  members()
    .filter(({ isDown, status }) => isDown && (status === "dead" || status === "left"))
    .map(({ name }) => name);

/** Returns none of `suspected` unless this server reaches at least half of the mesh's `hosts`. */
export async function findDeadHosts(
  suspected: readonly string[],
  hosts: readonly { readonly name: string }[],
  { clock, members, meshSessions }: DeadHostsDeps,
): Promise<string[]> {
  const down = new Map(
    members().flatMap((member) => (member.isDown ? [[member.name, member]] : [])),
  );
  const dead = suspected.filter((name) => {
    const { status, sinceMs = 0 } = down.get(name) ?? {};
    return status === "dead" || (status === "left" && clock.wallMs() - sinceMs >= RESTART_MS);
  });
  const others = hosts.filter(({ name }) => !down.has(name));
  if (dead.length === 0 || 2 * others.length < hosts.length) return [];
  const sample = others.filter((_, index) => index % Math.ceil(others.length / PINGS_MAX) === 0);
  const sessions = await Promise.all(
    sample.map(
      async ({ name }) =>
        (await meshSessions.liveHere(name)) ?? (await meshSessions.liveElsewhere(name)).sessions[0],
    ),
  );
  const reached = (others.length * sessions.filter(Boolean).length) / sample.length;
  return 2 * reached >= hosts.length ? dead : [];
}
