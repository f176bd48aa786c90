// The route with which hosts coordinate the refreshes of their users' sessions. All servers forward to
// the one whose URLs sort first, and use their own locks only if it does not respond.
import { Hono } from "hono";
import * as z from "zod";
import {
  SEALED_SESSION_CHARS_MAX,
  SESSION_FORWARD_TIMEOUT_MS,
  type SessionUpdate,
} from "#agent/api/session/oidc.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { onlyHosts } from "#registry/http/only-hosts.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { bulkTopic } from "#registry/http/peers.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { RefreshLocks } from "./refresh-locks.ts";

const sealed = z
  .string()
  .max(SEALED_SESSION_CHARS_MAX)
  .regex(/^[\w-]+$/);
const sessionUpdate = z.object({
  policy: z.string().max(320),
  id: z.string().max(32),
  generation: z.int().min(0),
  sealed: sealed.optional(),
});
const updateReply = z.object({
  is: z.enum(["ok", "locked", "outdated"]),
  sealed: sealed.optional(),
});

export function oidcSessionRoutes(core: ServerCore) {
  const locks = new RefreshLocks(core);
  let forwarded = 0;
  const updateHere = (update: SessionUpdate) => {
    const declared = core.hub.latest?.resources.filter(({ kind }) => kind === "OIDCAuthentication");
    const names = new Set(
      declared?.map(({ metadata }) => `${metadata.namespace}/${metadata.name}`),
    );
    locks.retain((policy) => policy === update.policy || names.has(policy));
    return locks.update(update);
  };
  const routes = new Hono<{ Bindings: Bindings }>().post(
    "/v1/oidc-sessions",
    onlyHosts(core.issuer, core.store),
    jsonBody(sessionUpdate),
    async (c) => {
      const update = c.req.valid("json");
      const secrets = core.hub.latest?.secretsFor(c.var.host.name);
      if (!secrets?.some(({ oidcPolicy }) => oidcPolicy === update.policy))
        return refuse(c, 403, "forbidden", "this host does not serve that OIDCAuthentication");
      const reply = await core.others.queryFirst({
        topic: "oidc-sessions",
        // Equal queries would share one response, and two hosts would then hold the lock.
        body: { ...update, serial: forwarded++ },
        schema: updateReply,
        deadlineMs: SESSION_FORWARD_TIMEOUT_MS,
        freshMs: 0,
      });
      return c.json(reply ?? (await updateHere(update)));
    },
  );
  return { routes, topics: { "oidc-sessions": bulkTopic(sessionUpdate, updateHere) } };
}
