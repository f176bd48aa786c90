// What traffic and `meshctl status` do when the network, a host or the servers fail
// (docs/reference/limits.md#outages, docs/explanations/failures.md).
import { expect } from "bun:test";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { AUTHORIZER_PORT } from "#test/simulation/world/calls.ts";
import { connectionsOf } from "#test/simulation/world/kernel/connections.ts";
import {
  app,
  appWorkload,
  resource,
  routes,
  to,
  web,
} from "#test/simulation/world/variants/documents.ts";
import {
  ALL,
  count,
  expectAccess,
  expectBetween,
  expectSpread,
  expectStatus,
  expectSuccesses,
  SLACK_MS,
} from "./expectations.ts";
import {
  expectWithin,
  type Operations,
  openToV1,
  readStatus,
  resetSessions,
  untilHealed,
  whileCutOff,
} from "./operation.ts";
import type { Site } from "./site.ts";

/** Gossip's verdict on a silent host. */
const DETECTION_MS = 6_000;
const DENY_BOB = resource("AuthorizationPolicy", "web", {
  ...web,
  action: "DENY",
  rules: [{ from: [{ source: { principals: ["*/sa/bob"] } }] }],
});

/** No new call even waits for v1. */
async function expectV1Avoided(site: Site): Promise<void> {
  const startMs = site.nowMs;
  for (const result of await site.burst(8, { as: "bob", bytes: 10 }))
    expect(result).toMatchObject({ status: 200, version: "v2" });
  const calls = Array.from({ length: 4 }, () => [
    site.dial(),
    site.udp().then((flow) => flow.send()),
  ]);
  expect(new Set(await Promise.all(calls.flat()))).toEqual(new Set(["v2"]));
  expect(site.nowMs - startMs).toBeLessThan(2 * SLACK_MS);
}

const stateOfV1 = async (site: Site): Promise<string | undefined> =>
  /^vm1 .*?(alive|suspect|dead|left)/m.exec(
    (await site.mesh.meshctl("host members --agent", site.machineOf("alice"))).out,
  )?.[1];

const errorsOf = async (site: Site) =>
  (await readStatus(site)).problems.filter(
    (one) => one.severity === "error" && JSON.stringify(one).includes(`${site.namespace}/`),
  );

export const OUTAGE_TRIALS: Operations = {
  /** Open and new calls wait, as they would without the mesh. */
  async "outage/client-host"(site) {
    const { connection } = await openToV1(site);
    const { connection: closing } = await openToV1(site);
    // Each later request then has an open connection to its agent.
    await site.burst(3, { app: { afterMs: 100 } });
    const calls = await whileCutOff(site, [site.machineOf("alice")], async () => {
      const start = () => [
        ...(["alice", "bob"] as const).map((as) => site.dial({ as })),
        ...(["alice", "bob"] as const).map(
          async (as) => (await site.request({ as, bytes: 10 })).version,
        ),
      ];
      const last = closing.sendExactly(Buffer.from("the last bytes"), true);
      const calls = [connection.send(100_000), last, ...start()];
      await site.sleep(10_000);
      calls.push(...start());
      await site.sleep(5_000);
      resetSessions(site);
      calls.push(...start());
      await site.sleep(35_000);
      return calls;
    });
    for (const outcome of await Promise.all(calls)) expect(outcome).toStartWith("v");
    await expectWithin(site, 5_000, "both FINs arrive", () => closing.end === "EOF");
    await untilHealed(site);
  },

  /** Only an idempotent request goes to another endpoint. The others wait. */
  async "outage/one-endpoint"(site) {
    const { connection } = await openToV1(site);
    const slow = { app: { afterMs: 2_000 } };
    const [gets, posts] = [site.burst(8, slow), site.burst(8, { ...slow, bytes: 10 })];
    await site.sleep(1_000);
    await whileCutOff(site, [site.machineOf("v1")], async () => {
      await site.sleep(DETECTION_MS);
      await expectV1Avoided(site);
      await site.sleep(DETECTION_MS);
    });
    for (const { status, version, ms } of await gets)
      expect([status, version, ms < 2 * DETECTION_MS]).toEqual([200, "v2", true]);
    for (const post of await posts) expect(post).toMatchObject({ status: 200, attempts: 1 });
    expect(await connection.send()).toBe("v1");
    await untilHealed(site);
    await site.sleep(DETECTION_MS);
    await expectSpread(site, ["v1", "v2"]);
  },

  /** Gossip finds it without any call, and `status` names it. */
  async "outage/power-loss"(site, world) {
    const { connection, flow } = await openToV1(site);
    const host = site.machineOf("v1");
    const isNamed = async () =>
      (await readStatus(site)).problems.some((one) => /\bvm1\b/.test(one.place));
    expect(await stateOfV1(site)).toBe("alive");
    world.powerOff(host);
    await site.sleep(DETECTION_MS);
    expect(await stateOfV1(site)).toBe("dead");
    await expectV1Avoided(site);
    await flow.send();
    expect(await flow.send()).toBe("v2");
    await expectWithin(site, 60_000, "status names vm1", isNamed);
    host.powerOn();
    await untilHealed(site);
    await expectWithin(site, 15_000, "its connection ends", () => connection.end !== undefined);
    await site.sleep(DETECTION_MS);
    expect([connection.end, await stateOfV1(site)]).toEqual(["ECONNRESET", "alive"]);
    await expectSpread(site, ["v1", "v2"]);
  },

  /** Transfers continue on a new session, in the middle of their windows. */
  async "outage/lost-sessions"(site) {
    const { connection, flow } = await openToV1(site);
    for (const how of ["reset", "forget", "reset"]) {
      const request = site.request({ bytes: 10, app: { afterMs: 1_000 } });
      await site.sleep(SLACK_MS);
      const transfer = connection.send(1_500_000);
      await site.sleep(3 * site.mesh.network.delayMs);
      const sockets = connectionsOf(site.machineOf("alice"), [MESH_PORT]);
      for (const socket of sockets)
        if (how === "reset") socket.reset();
        else socket.isForgotten = true;
      expect(await transfer, how).toBe("v1");
      expect(await request).toMatchObject({ status: 200, attempts: 1 });
      for (const socket of sockets) socket.isForgotten = false;
    }
    // A session rejects a datagram that it has seen.
    const { replies } = flow;
    site.mesh.network.isDuplicating = true;
    const outcomes = [await flow.send(), await flow.send(9_000)];
    await site.sleep(SLACK_MS);
    site.mesh.network.isDuplicating = false;
    expect([outcomes, flow.replies - replies]).toEqual([["v1", "v1"], 2]);
  },

  /** A reader that pauses holds up neither the other streams of its session, nor much memory. */
  async "outage/paused-reader"(site) {
    const { connection: stalled } = await openToV1(site);
    const sockets = [...site.sockets];
    const { connection: other } = await openToV1(site);
    await site.inApp("v1", () => sockets.map((socket) => socket.pause()));
    const transfer = stalled.send(24_000_000);
    await site.sleep(5_000);
    expect([await other.send(300_000), stalled.isBlocked]).toEqual(["v1", true]);
    await site.inApp("v1", () => sockets.map((socket) => socket.resume()));
    expect(await transfer).toBe("v1");
  },

  /** Datagrams in either direction keep a flow, long after its idle timeout. */
  async "outage/silent-client"(site) {
    const flow = await site.udp();
    site.laterRepliesMs.push(...Array.from({ length: 12 }, (_, i) => (i + 1) * 20_000));
    expect(await flow.send()).toStartWith("v");
    await site.sleep(245_000);
    expect(flow.replies).toBe(13);
  },

  /** Agents boot from their disks, and tell each other which apps are ready. */
  async "outage/servers"(site, world) {
    const probe = { httpGet: { port: site.appPort(AUTHORIZER_PORT) }, periodSeconds: 1 };
    const limit = (failureMode: string) => ({
      ...{
        name: failureMode.toLowerCase(),
        scope: "MESH",
        requests: 100,
        failureMode,
        timeout: "1s",
      },
      to: [{ operation: { paths: [`/${failureMode}`] } }],
    });
    await site.apply(
      DENY_BOB,
      appWorkload("v1", { ...app(site, "v1"), probe }),
      resource("RateLimit", "web", { ...web, limits: [limit("ALLOW"), limit("DENY")] }),
    );
    await site.sleep(3_000);
    const { servers } = site.mesh;
    const hosts = [site.machineOf("alice"), site.machineOf("v1")];
    for (const machine of [...servers, ...hosts]) world.powerOff(machine);
    try {
      for (const host of hosts) host.powerOn();
      await site.sleep(10_000);
      await expectAccess(site, { alice: ALL, bob: "" });
      await expectSpread(site, ["v1", "v2"]);
      await expectStatus(site, 200, { path: "/ALLOW" });
      await expectStatus(site, 503, { path: "/DENY" });
      site.unready.add("v1");
      await site.sleep(DETECTION_MS);
      await expectSpread(site, ["v2"]);
      site.unready.clear();
      await site.sleep(DETECTION_MS);
      await expectSpread(site, ["v1", "v2"]);
    } finally {
      for (const server of servers) server.powerOn();
      await untilHealed(site);
    }
    await expectAccess(site, { bob: "" });
  },

  /** New servers know how much of a mesh-wide limit is spent. */
  async "outage/spent-quota"(site, world) {
    const limits = [{ name: "daily", scope: "MESH", requests: 5, per: "24h" }];
    await site.apply(resource("RateLimit", "web", { ...web, limits }));
    await site.sleep(15_000);
    expect(count(await site.repeat(12), 200)).toBe(5);
    await site.sleep(15_000);
    for (const server of site.mesh.servers) world.powerOff(server);
    for (const server of site.mesh.servers) server.powerOn();
    await untilHealed(site);
    const [, results] = await site.during(site.sleep(45_000), 1_500);
    expect([count(results, 200), results.at(-1)?.status]).toEqual([0, 429]);
  },

  /** A host that has missed changes gets them, deletions too. `--wait` does not claim it earlier. */
  async "outage/missed-changes"(site) {
    await site.apply(DENY_BOB);
    const route = resource("VirtualService", "web", routes({ route: [to("v2")] }));
    await whileCutOff(site, [site.machineOf("alice"), site.machineOf("v2")], async () => {
      const { err } = await site.mesh.meshctl(
        `apply -f ${site.write([route])} --now --yes --wait 2s`,
      );
      expect(err).toMatch(/\bvm0\b/);
      await site.mesh.require(`delete -f ${site.write([DENY_BOB])} --now --yes`);
      await site.sleep(40_000);
    });
    await untilHealed(site);
    await site.sleep(DETECTION_MS);
    await expectSpread(site, ["v2"], { as: "bob" });
  },

  /** `status` and `stat` follow an app from health to failure and back. */
  async "outage/failing-app"(site) {
    const [, healthy] = await site.during(site.sleep(15_000), 500);
    expectSuccesses(healthy);
    expect(await errorsOf(site)).toEqual([]);
    await site.during(site.sleep(15_000), 500, { app: { status: 500 } });
    expect(await errorsOf(site)).toMatchObject([
      { code: "traffic_failing", place: `${site.namespace}/web` },
    ]);
    expect((await site.mesh.meshctl("status")).status).toBe(1);
    await site.sleep(15_000);
    const { nodes } = JSON.parse(
      await site.mesh.require(`stat -n ${site.namespace} -w 5m -o json`),
    );
    const { figures } = nodes.find(({ name }: { name: string }) => name === "web");
    expectBetween(figures.requests, site.results.length - 1, site.results.length + 1);
    expectBetween(figures.successRatio, 0.45, 0.55);
    const isOver = async () => (await errorsOf(site)).length === 0;
    await site.during(expectWithin(site, 90_000, "the problem ends", isOver), 500);
  },
};
