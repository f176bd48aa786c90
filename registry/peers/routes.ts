// Lists the mesh's config servers, each with the status that it reports to this one.

import { Hono } from "hono";
import {
  FAILURE_CHARS_MAX,
  type ServerStatus,
  serverStatus,
} from "#agent/api/messages/server-status.ts";
import type { ServersResponse } from "#agent/api/operator/servers.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { SESSIONS_FRESH_MS } from "#registry/push/mesh-sessions.ts";

export const ownStatusOf = (deps: ServerCore): ServerStatus => ({
  serverVersion: deps.version,
  configVersion: deps.hub.latest?.position.version ?? 0,
  connectedHosts: deps.hub.sessionCount,
  uptimeMs: Math.round(deps.clock.nowMs() - deps.startedMs),
  storeFailure: deps.storeFailure()?.message.slice(0, FAILURE_CHARS_MAX),
});

export function serverRoutes(deps: ServerCore) {
  return new Hono<OperatorEnv>().get("/v1/servers", async (c) => {
    const query = { topic: "server", body: {}, schema: serverStatus, freshMs: SESSIONS_FRESH_MS };
    const { shares, missing } = await deps.others.query(query);
    const own = { urls: deps.ownUrls(), status: ownStatusOf(deps) };
    const others = deps
      .otherServers()
      .map((urls) => ({ urls, status: shares.find(({ url }) => urls.includes(url))?.share }))
      // After a crash and a restart, the store lists this server's earlier process for a while.
      .filter(({ urls, status }) => status !== undefined || urls.join() !== own.urls.join());
    return reply<ServersResponse>(c, { servers: [own, ...others], missing });
  });
}
