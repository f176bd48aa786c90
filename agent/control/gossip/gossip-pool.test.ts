// Tests the pool's view of other hosts across a restart, before it has joined.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { HOST_DOWN, SharedSlots } from "#agent/base/slots.ts";
import { Roster } from "#agent/membership/roster.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { endpoint, snapshot } from "#test/support/mesh/mesh-fixture.ts";
import { GossipPool, type GossipPoolDeps } from "./gossip-pool.ts";

const SLOT = 900;

async function start(stored: Map<string, string>) {
  const clock = new VirtualClock();
  const slots = new SharedSlots(new SharedArrayBuffer(65_536));
  const files = {
    read: async (name: string) => stored.get(name),
    store: async (name: string, text: string) => void stored.set(name, text),
  };
  const deps = { clock, timers: clock, log: SILENT_LOG, random: new SeededRandom(1), slots, files };
  const pool = new GossipPool({ hasIpv6: false }, {
    ...deps,
    onChange() {},
  } as unknown as GossipPoolDeps);
  await pool.loadHealth();
  pool.list.set({ keys: [], roster: Roster.of([{ name: "db", address: "10.0.0.2", port: 1 }]) });
  const db = endpoint(0, { host: "db", slots: { ...endpoint(0).slots, hostHealth: SLOT } });
  pool.apply(snapshot("client", { endpoints: [db] }));
  return { pool, clock, isDown: () => slots.read(SLOT) === HOST_DOWN };
}

test("a host that was down gets no traffic after a restart, and a damaged file is ignored", async () => {
  const stored = new Map<string, string>();
  const first = await start(stored);
  expect(first.isDown()).toBe(false);
  first.pool.markUnreachable("db");
  first.clock.pass(500);
  expect((await start(stored)).isDown()).toBe(true);
  stored.set("down-hosts.json", "{");
  expect((await start(stored)).isDown()).toBe(false);
});
