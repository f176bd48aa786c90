// Relays an operator's upgrade orders to agents (ADR 74). The server stores no upgrade state; each
// agent tracks its own deadline.
import { Hono } from "hono";
import * as z from "zod";
import { isHostName } from "#agent/api/session/join-token.ts";
import {
  CANARY_SECONDS_MAX,
  CANARY_SECONDS_MIN,
  type HostUpgrade,
  TRAFFIC_WINDOW_SECONDS_MAX,
  type UpgradesRequest,
  type UpgradesResponse,
} from "#agent/api/session/upgrades.ts";
import { ok } from "#agent/base/result.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { bounded } from "#registry/http/errors.ts";
import { type OperatorEnv, readOperatorsBody } from "#registry/http/require-operator.ts";
import { type Hub, SESSIONS_MAX } from "#registry/push/hub.ts";
import { buildName } from "#registry/push/upgrade-message.ts";
import { hostTraffic } from "#registry/traffic/host-traffic.ts";
import type { GraphDeps } from "#registry/traffic/routes.ts";

export interface UpgradeRoutesDeps extends GraphDeps {
  readonly mesh: Mesh;
}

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
  const { hub, mesh, edges, clock } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/upgrades", async (c) => {
      const hosts = hub.latest?.hosts ?? [];
      const orders: Orders = hosts.map(({ name }) => ({ host: name, order: { action: "report" } }));
      return c.json(await relay(hub, orders));
    })
    .post("/v1/upgrades", bounded(BODY_BYTES_MAX), async (c) => {
      const body = await readOperatorsBody(c, ordersBody);
      if (!body.ok) return body.error;
      const actions = auditLines(body.value.orders);
      if (actions.length > 0)
        await mesh.changeAccess(() =>
          ok({ actions, user: c.get("operator"), atMs: clock.wallMs() }),
        );
      return c.json(await relay(hub, body.value.orders));
    })
    .post("/v1/upgrades/traffic", bounded(BODY_BYTES_MAX), async (c) => {
      const body = await readOperatorsBody(c, trafficBody);
      return body.ok ? c.json(hostTraffic(edges.records, body.value, clock.wallMs())) : body.error;
    });
}

async function relay(hub: Hub, orders: Orders): Promise<UpgradesResponse> {
  const services = new Map<string, Set<string>>();
  for (const [service, endpoints] of hub.latest?.facts.endpoints ?? [])
    for (const { host } of endpoints.filter(({ isUnready }) => !isUnready))
      services.set(host, (services.get(host) ?? new Set<string>()).add(service));
  const send = async ({ host, order }: Orders[number]): Promise<HostUpgrade> => {
    const reply = await hub.upgrade(host, order);
    const outcome = reply.ok ? { report: reply.value } : { error: reply.error };
    return { host, services: [...(services.get(host) ?? [])], ...outcome };
  };
  return { hosts: await Promise.all(orders.map(send)) };
}

function auditLines(orders: Orders): string[] {
  const changes = orders.filter(({ order }) => order.action !== "report");
  return [...Map.groupBy(changes, ({ order }) => order.action)].map(([action, some]) => {
    const hosts = some
      .slice(0, AUDITED_HOSTS_MAX)
      .map(({ host, order }) => ("build" in order ? `${host} (${order.build})` : host));
    const more = some.length - hosts.length;
    return `upgrade: ${action} on ${hosts.join(", ")}${more > 0 ? ` and ${more} more hosts` : ""}`;
  });
}
