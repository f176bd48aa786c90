// What survives when an agent or one of its threads is replaced (docs/reference/upgrades.md,
// docs/explanations/failures.md#an-agent-is-killed), and what a drain does.
import { expect } from "bun:test";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import { crashWorker } from "#test/simulation/world/runtime/workers.ts";
import { resource, web } from "#test/simulation/world/variants/documents.ts";
import type { World } from "#test/simulation/world/world.ts";
import { ALL, expectAccess, expectSpread, expectSuccesses } from "./expectations.ts";
import { expectWithin, type Operations, openToV1, untilHealed } from "./operation.ts";
import type { Site } from "./site.ts";

const processesOn = ({ mesh }: Site, host: Machine) => mesh.services.get(host)?.processes ?? [];
const buildOn = (site: Site, host: Machine) => processesOn(site, host)[0]?.options.argv[0];

/** Replaces the client's agent and then the app's, while a connection, a flow and requests are in use. */
async function expectSeamless(
  site: Site,
  replace: (host: Machine) => Promise<unknown>,
): Promise<void> {
  const { connection, flow } = await openToV1(site);
  const { sourcePort } = flow;
  for (const host of [site.machineOf("alice"), site.machineOf("v1")]) {
    const [old] = processesOn(site, host);
    const slow = site.burst(4, { bytes: 10, app: { afterMs: 1_500 } });
    await site.sleep(500);
    const replaced = replace(host).then(() => site.sleep(2_000));
    const transfer = async (): Promise<void> => {
      for (const untilMs = site.nowMs + 2_500; site.nowMs < untilMs; await site.sleep(60))
        expect(await connection.send(40_000), host.name).toBe("v1");
    };
    const [[, results]] = await Promise.all([
      site.during(replaced, 150, { as: "bob", bytes: 10 }),
      transfer(),
    ]);
    const all = [...results, ...(await slow)];
    expectSuccesses(all);
    expect(all.filter(({ attempts }) => attempts !== 1)).toEqual([]);
    await expectWithin(site, 90_000, "the old process exits", () => old?.isAlive === false);
    expect([await connection.send(), await flow.send(), flow.sourcePort]).toEqual([
      "v1",
      "v1",
      sourcePort,
    ]);
  }
  await untilHealed(site);
  // The new agents enforce a later policy on the connections that they took over.
  await site.apply(resource("AuthorizationPolicy", "web", web));
  await site.sleep(2_000);
  expect([await connection.send(), await flow.send()]).toEqual(["ECONNRESET", "no reply"]);
}

async function expectCanary(
  site: Site,
  world: World,
  status: number,
  exitCode: number,
): Promise<void> {
  const hosts = [site.machineOf("v1"), site.machineOf("v2")];
  const before = hosts.map((host) => buildOn(site, host));
  const build = world.installBuild(200);
  const runsBuild = (host: Machine) =>
    site.mesh.services.get(host)?.main?.options.argv[0]?.includes(`/${build}/`);
  const command = site
    .sleep(10_000)
    .then(() =>
      site.mesh.meshctl(
        "upgrade --canary --hosts vm1 --stage-duration 20s --min-calls 5 --batch-percent 100",
      ),
    );
  const [result] = await site.during(command, 250, {
    app: ({ version }) => ({ status: runsBuild(site.machineOf(version)) ? status : 200 }),
  });
  expect(result.status, result.err).toBe(exitCode);
  await expectWithin(site, 90_000, "the old processes exit", () =>
    hosts.every((host) => processesOn(site, host).length === 1),
  );
  expect(hosts.map(runsBuild), `${before}`).toEqual([exitCode === 0, exitCode === 0]);
  await untilHealed(site);
}

export const REPLACEMENT_TRIALS: Operations = {
  "agent/upgrade": (site, world) =>
    expectSeamless(site, async (host) => {
      const build = world.installBuild(200);
      await site.mesh.require("upgrade", host);
      expect(site.mesh.services.get(host)?.main?.options.argv[0]).toContain(`/${build}/`);
    }),

  "agent/restart": (site) =>
    expectSeamless(site, async (host) => {
      site.mesh.services.get(host)?.restart();
      await site.mesh.untilReady(host);
    }),

  /** The bytes that the agents hold for a slow reader move with its connection. */
  async "agent/slow-reader"(site) {
    const { connection } = await openToV1(site);
    const sockets = [...site.sockets];
    await site.inApp("v1", () => sockets.map((socket) => socket.pause()));
    const transfer = connection.send(24_000_000);
    await site.sleep(3_000);
    for (const host of [site.machineOf("alice"), site.machineOf("v1")]) {
      site.mesh.services.get(host)?.restart();
      await site.mesh.untilReady(host);
      await site.sleep(2_000);
    }
    await site.inApp("v1", () => sockets.map((socket) => socket.resume()));
    expect(await transfer).toBe("v1");
    await untilHealed(site);
  },

  /** Connections without bytes in flight and a flow outlast a kill, and a crashed thread is replaced. */
  async "agent/kill"(site) {
    const { connection, flow } = await openToV1(site);
    const { sourcePort } = flow;
    const hosts = [site.machineOf("alice"), site.machineOf("v1")];
    for (const host of hosts) {
      const { connection: busy } = await openToV1(site);
      for (const untilMs = site.nowMs + 16_000; site.nowMs < untilMs; await site.sleep(400))
        await busy.send(20_000);
      const [{ connection: young }, { connection: bulk }] = [
        await openToV1(site),
        await openToV1(site),
      ];
      await site.sleep(4_000);
      const transfer = bulk.send(3_000_000);
      await site.sleep(3 * site.mesh.network.delayMs);
      site.mesh.services.get(host)?.main?.kill("SIGKILL");
      await site.sleep(4_000);
      for (const idle of [connection, busy, young]) expect(await idle.send(), host.name).toBe("v1");
      // A stream that has lost bytes is reset.
      expect(await transfer, host.name).toBeOneOf(["v1", "ECONNRESET", "EPIPE"]);
      await flow.send();
      expect([await flow.send(), flow.sourcePort], host.name).toEqual(["v1", sourcePort]);
    }
    for (const host of hosts) {
      const [, worker] = processesOn(site, host)[0]?.threads ?? [];
      if (worker !== undefined) crashWorker(worker);
    }
    await site.sleep(8_000);
    await expectAccess(site, { bob: ALL });
    await expectSpread(site, ["v1", "v2"], { as: "bob" });
    await untilHealed(site);
  },

  "agent/harmless-canary": (site, world) => expectCanary(site, world, 200, 0),
  "agent/harmful-canary": (site, world) => expectCanary(site, world, 500, 3),

  /** It waits for open requests, moves flows, and leaves open connections alone. */
  async "agent/drain"(site) {
    const { connection, flow } = await openToV1(site);
    await site.mesh.require("host drain vm1 --no-wait");
    await untilHealed(site);
    try {
      await expectSpread(site, ["v2"]);
      await flow.send();
      expect([await site.dial(), await flow.send(), await connection.send()]).toEqual([
        "v2",
        "v2",
        "v1",
      ]);
      const waiting = await site.mesh.meshctl("host drain vm1 --delay 1s --timeout 5s");
      expect(waiting.status, "a drain with an open connection").not.toBe(0);
    } finally {
      await site.mesh.require("host undrain vm1 --skip-check");
    }
    await untilHealed(site);
    await expectSpread(site, ["v1", "v2"]);
  },
};
