// The silence that ends a connection between agents, busy or idle (TCP_USER_TIMEOUT in tcp(7)).
import { KEEPALIVE_DEFAULTS, type MeshTarget } from "#agent/base/net/net.ts";

/** A week. */
export const USER_TIMEOUT_MS_MAX = 604_800_000;

/** The time in which the target's keepalive settings give up. A multiple of 1,000. */
export function userTimeoutMsOf({ keepalive }: Pick<MeshTarget, "keepalive">): number {
  const { idleSeconds, intervalSeconds, probes } = { ...KEEPALIVE_DEFAULTS, ...keepalive };
  return Math.min(USER_TIMEOUT_MS_MAX, 1_000 * (idleSeconds + intervalSeconds * probes));
}
