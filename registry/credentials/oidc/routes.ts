// The routes with which hosts coordinate the refreshes and logouts of their users' sessions. All servers
// forward to the one whose URLs sort first, and use their own state only if it does not respond.
import { Hono } from "hono";
import * as z from "zod";
import {
  REVOCATIONS_PER_MESSAGE,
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
import { RevocationExchange } from "./revocation-exchange.ts";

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
const deltas = z.array(
  z.object({
    policy: sessionUpdate.shape.policy,
    epoch: z.string().max(36),
    serial: z.int().min(0),
    added: z
      .array(z.tuple([z.string().regex(/^[\w-]{0,32}$/), z.number()]))
      .max(REVOCATIONS_PER_MESSAGE),
  }),
);
const forwardedDeltas = z.object({ host: z.string(), deltas });
const revocationReply = z.object({ deltas, pauseMs: z.number() });

export function oidcSessionRoutes(core: ServerCore) {
  const locks = new RefreshLocks(core);
  const revocations = new RevocationExchange(core);
  let forwarded = 0;
  /** The forwarding server may know a policy that this one does not know yet. */
  const freeDeleted = (inUse: readonly { policy: string }[]): void => {
    const declared = core.hub.latest?.resources.filter(({ kind }) => kind === "OIDCAuthentication");
    const names = new Set(
      declared?.map(({ metadata }) => `${metadata.namespace}/${metadata.name}`),
    );
    for (const { policy } of inUse) names.add(policy);
    for (const table of [locks, revocations]) table.retain((policy) => names.has(policy));
  };
  const updateHere = (update: SessionUpdate) => {
    freeDeleted([update]);
    return locks.update(update);
  };
  const syncHere = (request: z.infer<typeof forwardedDeltas>) => {
    freeDeleted(request.deltas);
    return revocations.sync(request.host, request.deltas);
  };
  const policiesOf = (host: string) =>
    new Set(core.hub.latest?.secretsFor(host).map(({ oidcPolicy }) => oidcPolicy));
  const forward = <T>(topic: string, body: object, schema: z.ZodType<T>) =>
    core.others.queryFirst({
      topic,
      // Equal queries would share one response, and two hosts would then hold the lock.
      body: { ...body, serial: forwarded++ },
      schema,
      deadlineMs: SESSION_FORWARD_TIMEOUT_MS,
      freshMs: 0,
    });
  const hosts = onlyHosts(core.issuer, core.store);
  const routes = new Hono<{ Bindings: Bindings }>()
    .post("/v1/oidc-sessions", hosts, jsonBody(sessionUpdate), async (c) => {
      const update = c.req.valid("json");
      if (!policiesOf(c.var.host.name).has(update.policy))
        return refuse(c, 403, "forbidden", "this host does not serve that OIDCAuthentication");
      return c.json(
        (await forward("oidc-sessions", update, updateReply)) ?? (await updateHere(update)),
      );
    })
    .post("/v1/oidc-revocations", hosts, jsonBody(z.object({ deltas })), async (c) => {
      const host = c.var.host.name;
      const served = policiesOf(host);
      // Takes each policy once. Others are skipped, because a deleted policy must not block the rest.
      const request = {
        host,
        deltas: c.req.valid("json").deltas.filter(({ policy }) => served.delete(policy)),
      };
      return c.json(
        (await forward("oidc-revocations", request, revocationReply)) ?? syncHere(request),
      );
    });
  const topics = {
    "oidc-sessions": bulkTopic(sessionUpdate, updateHere),
    "oidc-revocations": bulkTopic(forwardedDeltas, syncHere),
  };
  return { routes, topics };
}
