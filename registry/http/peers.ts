// Routes for queries between config servers (docs/design/config-server.md). They require the
// servers' identity. The requesting server has checked the roles of its operator.

import { type Context, Hono } from "hono";
import * as z from "zod";
import { INPUT_VALUES_MAX } from "#agent/api/input-limits.ts";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { BULK_BYTES_MAX } from "#registry/peers/other-servers.ts";
import {
  forwardedQuery,
  type HostQueryDeps,
  locateHere,
  locateQuery,
  serveForwarded,
} from "#registry/push/host-queries.ts";
import { refuse } from "./errors.ts";
import type { Bindings } from "./peer.ts";
import { bounded, readBody } from "./validation.ts";

const BODY_BYTES_MAX = 4_096;

type Env = { Bindings: Bindings };
/** Handles one query. Resolves with this server's data, or with an error Response. */
type Topic = ((c: Context<Env>) => Promise<unknown>) & { readonly bytesMax?: number };

/** `isStrict`: the query comes from a server of 0.1.0, which rejects a share with a field that it lacks. */
export const topic =
  <T>(schema: z.ZodType<T>, handler: (query: T, isStrict: boolean) => unknown): Topic =>
  async (c) => {
    const body = await readBody(c, schema, INPUT_VALUES_MAX);
    return body.ok ? handler(body.value, c.req.query("release") === undefined) : body.error;
  };

/** A topic whose query lists hosts. */
export const bulkTopic: typeof topic = (schema, handler) =>
  Object.assign(topic(schema, handler), { bytesMax: BULK_BYTES_MAX });

export const hostQueryTopics = (hub: HostQueryDeps["hub"]) => ({
  locate: bulkTopic(locateQuery, ({ hosts }) => locateHere(hub, hosts)),
  agents: bulkTopic(forwardedQuery, (query) => serveForwarded(hub, query)),
});

export const minuteQuery = z.strictObject({ minute: z.int().min(0).max(1e9) });

export function shareRoutes(
  { trustDomain, ownId }: { readonly trustDomain: string; readonly ownId: string },
  topics: { readonly [name: string]: Topic },
) {
  const routes = new Hono<Env>().use("/servers/*", async (c, next) => {
    const { peer } = c.env;
    return peer.is === "verified" && peer.identity === serverIdentity(trustDomain)
      ? next()
      : refuse(c, 403, "forbidden", "only a config server of this mesh may send this request");
  });
  for (const [name, handler] of Object.entries(topics))
    routes.post(`/servers/${name}`, bounded(handler.bytesMax ?? BODY_BYTES_MAX), async (c) => {
      if (c.req.query("from") === ownId) return c.json({ server: ownId });
      const share = await handler(c);
      return share instanceof Response ? share : c.json({ server: ownId, share });
    });
  return routes;
}
