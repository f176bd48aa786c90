// Relays an operator's upgrade orders to agents (docs/design/upgrade.md). The server stores no
// upgrade state; each agent tracks its own deadline.

import { Hono } from "hono";
import * as z from "zod";
import {
  buildName,
  type HostUpgrade,
  type UpgradesResponse,
} from "#agent/api/messages/upgrade-report.ts";
import { isHostName } from "#agent/api/session/join-token.ts";
import {
  CANARY_SECONDS_MAX,
  CANARY_SECONDS_MIN,
  NOT_CONNECTED,
  TRAFFIC_WINDOW_SECONDS_MAX,
  type UpgradesRequest,
} from "#agent/api/session/upgrades.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { err, ok } from "#agent/base/result.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { bulkTopic } from "#registry/http/peers.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import { SESSIONS_MAX } from "#registry/push/hub.ts";
import type { EdgeHistory } from "#registry/traffic/edge-history.ts";
import { hostTraffic, meshHostTraffic } from "#registry/traffic/host-traffic.ts";

export type UpgradeRoutesDeps = ServerCore & { readonly edges: EdgeHistory };

/** Large enough for an order for each of SESSIONS_MAX hosts. */
const BODY_BYTES_MAX = 4_194_304;
/** Limit on the hosts named in one audit line. */
const AUDITED_HOSTS_MAX = 20;

const host = z.string().refine(isHostName, "must be a host name");
const order = z.discriminatedUnion("action", [
  z.strictObject({ action: z.literal("report") }),
  z.strictObject({
    action: z.literal("try"),
    build: buildName,
    canarySeconds: z.int().min(CANARY_SECONDS_MIN).max(CANARY_SECONDS_MAX),
  }),
  z.strictObject({ action: z.literal("promote"), build: buildName }),
  z.strictObject({ action: z.literal("abort") }),
]);
const ordersBody = z.strictObject({
  orders: z.array(z.strictObject({ host, order })).max(SESSIONS_MAX),
});
const trafficBody = z.strictObject({
  hosts: z.array(host).max(SESSIONS_MAX),
  windowSeconds: z.int().min(5).max(TRAFFIC_WINDOW_SECONDS_MAX),
});

type Orders = UpgradesRequest["orders"];

export function upgradeRoutes(deps: UpgradeRoutesDeps) {
  const { hub, mesh, clock } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/upgrades", async (c) => {
      const hosts = hub.latest?.hosts ?? [];
      const orders: Orders = hosts.map(({ name }) => ({ host: name, order: { action: "report" } }));
      return reply(c, await relay(deps, orders));
    })
    .post("/v1/upgrades", jsonBody(ordersBody, BODY_BYTES_MAX), async (c) => {
      const body = c.req.valid("json");
      const actions = auditLines(body.orders);
      if (actions.length > 0)
        await mesh.changeAccess(() =>
          ok({ actions, user: c.get("operator"), atMs: clock.wallMs() }),
        );
      return reply(c, await relay(deps, body.orders));
    })
    .post("/v1/upgrades/traffic", jsonBody(trafficBody, BODY_BYTES_MAX), async (c) => {
      const traffic = await meshHostTraffic(deps, c.req.valid("json"));
      if (traffic.ok) return reply(c, traffic.value);
      return refuse(c, 503, "server_missing", traffic.error, {
        hint: "an upgrade needs the traffic of every config server; see `meshctl server list`. A crashed server is listed for up to 30 s",
      });
    });
}

export const upgradeTopics = (deps: UpgradeRoutesDeps) => ({
  "host-traffic": bulkTopic(trafficBody, (request) => hostTraffic(deps, request)),
});

async function relay(deps: UpgradeRoutesDeps, orders: Orders): Promise<UpgradesResponse> {
  const services = new Map<string, Set<string>>();
  for (const [service, endpoints] of deps.hub.latest?.facts.endpoints ?? [])
    for (const { host } of endpoints.filter(({ isUnready }) => !isUnready))
      services.set(host, (services.get(host) ?? new Set<string>()).add(service));
  const requests = orders.map(({ host, order }) => ({ host, body: order }));
  const { replies, missing } = await queryHosts(deps, "upgrade", requests);
  const absence =
    missing.length === 0 ? NOT_CONNECTED : `${NOT_CONNECTED} that responded. ${missing.join(" ")}`;
  const hosts = orders.map(({ host }): HostUpgrade => {
    const reply = replies.get(host) ?? err(absence);
    const outcome = reply.ok ? { report: reply.value } : { error: reply.error };
    return { host, services: [...(services.get(host) ?? [])], ...outcome };
  });
  return { hosts };
}

function auditLines(orders: Orders): string[] {
  const changes = orders.filter(({ order }) => order.action !== "report");
  return [...Map.groupBy(changes, ({ order }) => order.action)].map(([action, some]) => {
    const hosts = some.map(({ host, order }) =>
      "build" in order ? `${host} (${order.build})` : host,
    );
    return `upgrade: ${action} on ${formatList(hosts, AUDITED_HOSTS_MAX, "hosts")}`;
  });
}
