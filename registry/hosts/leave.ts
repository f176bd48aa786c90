// Handles a host's request to leave the mesh. A clone of its machine has the same certificate, and
// must not remove the original (ADR 43).
import type { Context } from "hono";
import type { LeaveResponse } from "#agent/api/session/session.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import { removeHost } from "#registry/changes/host-changes.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { hostOf, NOT_A_MEMBER } from "#registry/http/host-of.ts";
import type { Limits } from "#registry/http/limits.ts";
import type { Bindings } from "#registry/http/peer.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { LiveSession, MeshSessions } from "#registry/push/mesh-sessions.ts";
import type { Store } from "#registry/store/store.ts";
import { checkLostWorkloads, type LossCheckDeps } from "./lost-workloads.ts";

interface LeaveDeps {
  readonly store: Store;
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly meshSessions: Pick<MeshSessions, "liveHere" | "liveElsewhere">;
  /** Whether another server has a session with the host. Rejects if the store is unavailable. */
  isElsewhere(host: string): Promise<boolean>;
}

/** Responds as an unconfirmed removal of the sender's host would, but changes nothing. */
export async function checkLeave(
  c: Context<{ Bindings: Bindings }>,
  deps: LeaveDeps & LossCheckDeps & { readonly limits: Limits },
): Promise<Response> {
  const { peer, remoteAddress } = c.env;
  const host = await hostOf(peer, deps.issuer.trustDomain, deps.store);
  if (!host.ok) return refuse(c, 401, "not_a_host", host.error);
  const { name } = host.value;
  if (deps.hub.cloneDetector.servesElsewhere({ host: name, remoteAddress }) !== undefined)
    return c.json({});
  const waitMs = deps.limits.leaveCheck(name, remoteAddress);
  if (waitMs > 0) return tooSoon(c, waitMs, `${name} has requested too many checks`);
  return (await checkLostWorkloads(c, name, removeHost(name), deps)) ?? c.json({});
}

/**
 * Removes the sender's host, unless the sender may be a clone of it. `meshctl host leave` stops the agent
 * first, so a session that responds to a ping belongs to another machine, whatever its address.
 */
export async function leave(
  c: Context<{ Bindings: Bindings }>,
  deps: LeaveDeps,
): Promise<Response> {
  const { peer, remoteAddress } = c.env;
  const first = await hostOf(peer, deps.issuer.trustDomain, deps.store);
  if (!first.ok) return refuse(c, 401, "not_a_host", first.error);
  const { name, addresses } = first.value;
  const isListed = await deps.isElsewhere(name).catch(() => undefined);
  if (isListed === undefined)
    return refuse(c, 503, "store_unavailable", "cannot read other servers' sessions from Consul");
  const [elsewhere, here] = await Promise.all([
    isListed ? deps.meshSessions.liveElsewhere(name) : { sessions: [], isComplete: true },
    deps.meshSessions.liveHere(name),
  ]);
  const isStored = (address: string | undefined): boolean => addresses.includes(address ?? "");
  // The host may leave from a stored address while a clone has a session at another server.
  const isOriginal = (session: LiveSession): boolean =>
    !isStored(remoteAddress) || isStored(session.remoteAddress ?? remoteAddress);
  const live = here ?? elsewhere.sessions.find(isOriginal);
  const servesAt =
    deps.hub.cloneDetector.servesElsewhere({ host: name, remoteAddress }) ??
    (live && (live.remoteAddress ?? "a config server's own machine"));
  if (servesAt !== undefined)
    return refuse(
      c,
      409,
      "serves_elsewhere",
      `${name} is connected from ${servesAt}, not from this machine`,
      {
        hint: `run \`meshctl host leave\` there, or let an operator run \`meshctl host remove ${name}\``,
      },
    );
  if (!elsewhere.isComplete && !isStored(remoteAddress))
    return refuse(
      c,
      409,
      "session_elsewhere",
      `a server that does not respond lists a session of ${name}`,
    );
  // The name may have passed to a new host during the pings.
  const host = await hostOf(peer, deps.issuer.trustDomain, deps.store);
  if (!host.ok) return refuse(c, 401, "not_a_host", host.error);
  const removed = await deps.mesh.removeHost(name, `host/${name}`);
  if (removed.ok) return c.json({ host: name } satisfies LeaveResponse);
  return removed.error.code === "not_found"
    ? refuse(c, 401, "not_a_host", NOT_A_MEMBER)
    : refuse(c, 409, removed.error.code, "conflict with concurrent changes to the mesh: try again");
}
