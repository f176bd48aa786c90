// Handles a host's request to leave the mesh. A clone of its machine has the same certificate, and
// must not remove the original (ADR 43).
import type { Context } from "hono";
import type { LeaveResponse } from "../../../agent/api/session/session.ts";
import type { Timers } from "../../../agent/base/clock.ts";
import type { Issuer } from "../../ca/issuer.ts";
import type { Mesh } from "../../changes/mesh.ts";
import type { Candidate } from "../../push/clone-detector.ts";
import type { Hub } from "../../push/hub.ts";
import type { Store } from "../../store/store.ts";
import { refuse } from "../errors.ts";
import { hostOf, NOT_A_MEMBER } from "../host-of.ts";
import type { Bindings } from "../peer.ts";

/**
 * Servers publish their sessions every second, so an ended one is usually unlisted after this time.
 * `meshctl leave` waits 5 s for the response.
 */
export const SESSION_UNLISTED_MS = 2_500;

interface LeaveDeps {
  readonly store: Store;
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly timers: Timers;
  /** Whether another server has a session with the host. Rejects if the store is unavailable. */
  isElsewhere(host: string): Promise<boolean>;
}

/** Removes the sender's host, unless the sender may be a clone of it. */
export async function leave(
  c: Context<{ Bindings: Bindings }>,
  deps: LeaveDeps,
  hasWaited = false,
): Promise<Response> {
  const { peer, remoteAddress } = c.env;
  const host = await hostOf(peer, deps.issuer.trustDomain, deps.store);
  if (!host.ok) return refuse(c, 401, "not_a_host", host.error);
  const { name, addresses, areAddressesPinned } = host.value;
  const servesAt = await servesElsewhere(deps, { host: name, remoteAddress });
  if (servesAt !== undefined)
    return refuse(
      c,
      409,
      "serves_elsewhere",
      `${name} is connected from ${servesAt}, not from this machine`,
      {
        hint: `run \`meshctl leave\` there, or let an operator run \`meshctl host remove ${name}\``,
      },
    );
  // A host need not connect from its pinned address. But it stops its agent before leaving, so a
  // session that persists is another machine's.
  if (areAddressesPinned && remoteAddress !== undefined && !addresses.includes(remoteAddress)) {
    const isElsewhere = await deps.isElsewhere(name).catch(() => undefined);
    if (isElsewhere === undefined)
      return refuse(c, 503, "store_unavailable", "cannot read other servers' sessions from Consul");
    if (isElsewhere && hasWaited)
      return refuse(c, 409, "session_elsewhere", `another server has a session of ${name}`);
    if (isElsewhere) {
      await new Promise<void>((resolve) => deps.timers.after(SESSION_UNLISTED_MS, resolve));
      return leave(c, deps, true); // Repeat all checks: the session may have moved here, or the name to a new host.
    }
  }
  const removed = await deps.mesh.removeHost(name, `host/${name}`);
  if (removed.ok) return c.json({ host: name } satisfies LeaveResponse);
  return removed.error.code === "not_found"
    ? refuse(c, 401, "not_a_host", NOT_A_MEMBER)
    : refuse(c, 409, removed.error.code, "conflict with concurrent changes to the mesh: try again");
}

/**
 * The address of the host's agent, if this request comes from elsewhere. A clone must not remove
 * its original from the mesh.
 */
async function servesElsewhere(
  { hub, isElsewhere }: LeaveDeps,
  candidate: Candidate,
): Promise<string | undefined> {
  const here = hub.cloneDetector.servesElsewhere(candidate);
  const record = hub.recordOf(candidate.host);
  const [stored = candidate.remoteAddress] = record?.addresses ?? [];
  if (here !== undefined || stored === candidate.remoteAddress) return here;
  if (record?.areAddressesPinned === true) return undefined; // leave() checks these.
  // While Consul is unavailable the removal fails anyway, with its own error.
  return (await isElsewhere(candidate.host).catch(() => false)) ? stored : undefined;
}
