// Tests how config servers discover each other, publish the server list and hand agents over.
import { expect, test } from "bun:test";
import { type ServerList, SPREAD_MS_MAX } from "#agent/api/session/server-list.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { PRESENCE_POLL_MS, ServerPresence, serverListOf } from "./server-presence.ts";

const [A, A2, B] = ["https://a", "https://a2", "https://b"];

test("servers that each advertise the URLs of all count as one server for each URL", () => {
  expect(serverListOf([[B], [A, A2]], 0).servers).toEqual([[A, A2], [B]]);
  expect(
    serverListOf(
      [
        [A, B],
        [A, B],
      ],
      0,
    ).servers,
  ).toEqual([[A], [B]]);
  expect(serverListOf([[A], [A]], 0).servers).toEqual([[A]]);
});

test("the reconnect jitter grows with the hosts that one surviving server must admit", () => {
  const spreadOf = (hosts: number, ...servers: string[][]) => serverListOf(servers, hosts).spreadMs;
  expect([10, 1_000, 10_000].map((hosts) => spreadOf(hosts, [A]))).toEqual([
    0,
    6_144,
    SPREAD_MS_MAX,
  ]);
  expect(spreadOf(1_000, [A], [A2], [B])).toBe(3_072);
});

test("the server list is published only on change, and kept while the store is unavailable", async () => {
  const clock = new VirtualClock();
  const lists: ServerList["servers"][] = [];
  let others: string[] | undefined = [];
  const presence = new ServerPresence({
    timers: clock,
    log: SILENT_LOG,
    ownUrls: () => [B],
    hostCount: () => 1,
    store: {
      rollback: undefined,
      exchange: async () => others ?? Promise.reject(new Error("away")),
    },
    onList: ({ servers }) => void lists.push(servers),
    isReadyAt: async () => false,
    handOver: () => 0,
  });
  await presence.start();
  for (const next of [[], [JSON.stringify([A, A2]), '["ftp://c"]'], undefined]) {
    others = next;
    clock.pass(PRESENCE_POLL_MS);
    await new Promise((resolve) => setImmediate(resolve));
  }
  expect(lists).toEqual([[[B]], [[A, A2], [B]]]);
  expect(presence.urls).toEqual([B, A, A2]);
  await presence.stop();
});

test("a server that is cut off from the store hands its agents over, unless all servers are cut off", async () => {
  const clock = new VirtualClock();
  const world = { reachesStore: true, isOtherReady: true, handOvers: 0 };
  const presence = new ServerPresence({
    timers: clock,
    log: SILENT_LOG,
    ownUrls: () => [B],
    hostCount: () => 1,
    onList() {},
    store: {
      rollback: undefined,
      exchange: async () =>
        world.reachesStore ? [JSON.stringify([A])] : Promise.reject(new Error("away")),
    },
    isReadyAt: async (url) => url === A && world.isOtherReady,
    handOver: () => ++world.handOvers,
  });
  const poll = async (change: Partial<typeof world>) => {
    Object.assign(world, change);
    clock.pass(PRESENCE_POLL_MS);
    await new Promise((resolve) => setImmediate(resolve));
    return [presence.storeFailure === undefined, world.handOvers];
  };
  await presence.start();
  expect(await poll({ reachesStore: false })).toEqual([false, 0]);
  expect(await poll({ isOtherReady: false })).toEqual([false, 0]);
  expect(await poll({ isOtherReady: true })).toEqual([false, 1]);
  expect(await poll({ reachesStore: true })).toEqual([true, 1]);
  await presence.stop();
});
