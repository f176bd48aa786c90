// Tests the count of the servers' uptime, in virtual time.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { ServerUptime, uptimeMsAfter } from "./server-uptime.ts";

const HOUR_MS = 3_600_000;

function servers() {
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const { clock, hub } = new PushedMesh(store);
  const deps = { store, hub, clock, timers: clock, log: SILENT_LOG };
  const start = async (): Promise<ServerUptime> => {
    const server = new ServerUptime({ returnGraceMs: 168 * HOUR_MS }, deps);
    await server.start();
    return server;
  };
  const pass = async (hours: number): Promise<void> => {
    for (let i = 0; i < 2 * hours; i++) {
      clock.pass(HOUR_MS / 2);
      await new Promise((resolve) => setImmediate(resolve));
    }
  };
  const startMs = clock.wallMs();
  const hoursAfter = (hour: number): number =>
    uptimeMsAfter(startMs + hour * HOUR_MS, store.uptime()) / HOUR_MS;
  return { store, hub, clock, start, pass, hoursAfter };
}

test("uptime counts once for several servers, not while all are down, and creates no version", async () => {
  const { store, start, pass, hoursAfter } = servers();
  const position = await store.position();
  const [a, b] = [await start(), await start()];
  await pass(0.5);
  const c = await start();
  await pass(9.5);
  expect(hoursAfter(0)).toBe(10);
  await Promise.all([a.stop(), b.stop()]);
  await pass(10.5);
  await c.stop();
  await pass(216);
  await start();
  await pass(5);
  expect([hoursAfter(-3), hoursAfter(0), hoursAfter(100)]).toEqual([28, 25, 5]);
  expect(await store.position()).toEqual(position);
});

for (const days of [400, -400])
  test(`two hours with a clock that is off by ${days} days distort the uptime by at most that`, async () => {
    const { store, clock, start, pass, hoursAfter } = servers();
    await start();
    await pass(10);
    clock.wallAheadMs = days * 24 * HOUR_MS;
    await pass(2);
    clock.wallAheadMs = 0;
    for (let hour = 13; hour < 200; hour++) {
      await pass(1);
      for (const from of [0, 12])
        expect(Math.abs(hoursAfter(from) - (hour - from))).toBeLessThanOrEqual(2);
    }
    expect(store.uptime()?.periods).toHaveLength(169);
  });

test("all time before the confirmation of a restore counts as uptime", async () => {
  const { hub, start, pass, hoursAfter } = servers();
  hub.isRestorePending = true;
  await (await start()).stop();
  await pass(216);
  const server = await start();
  hub.isRestorePending = false;
  server.onPublished();
  await pass(0.5);
  expect(hoursAfter(0)).toBe(216.5);
});
