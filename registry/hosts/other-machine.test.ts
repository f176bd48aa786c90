// Tests which hosts a join from another machine may replace.
import { expect, test } from "bun:test";
import { RECONNECT_MAX_MS } from "#registry/push/clone-detector.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { findOtherMachine } from "./other-machine.ts";

type Deps = Parameters<typeof findOtherMachine>[0];

async function joinedHost() {
  const server = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
  await server.mesh.open();
  await server.join("b", [], "10.0.0.2");
  const sessions = [{ remoteAddress: "10.0.0.9", ownAddresses: [], sinceMs: 0 }];
  const deps: Deps = {
    hub: server.hub,
    clock: server.clock,
    startedMs: server.clock.nowMs() - RECONNECT_MAX_MS,
    meshSessions: { liveElsewhere: async () => ({ sessions, isComplete: true }) },
    isElsewhere: async () => false,
    members: () => [],
  };
  const mayJoin = async (remoteAddress: string | undefined, more: Partial<Deps> = {}) =>
    (await findOtherMachine({ ...deps, ...more }, { host: "b", remoteAddress })) === undefined;
  return { server, mayJoin };
}

test("a token does not replace a host that misses a ping, or is between two sessions", async () => {
  const { server, mayJoin } = await joinedHost();
  const agent = new PushedAgent("b");
  agent.connect(server.hub);
  await server.settle();
  expect(await mayJoin("10.0.0.3")).toBe(false);
  agent.disconnect();
  expect(await mayJoin("10.0.0.3")).toBe(false);
  expect([await mayJoin("10.0.0.2"), await mayJoin(undefined)]).toEqual([true, true]);
  server.clock.pass(RECONNECT_MAX_MS);
  expect(await mayJoin("10.0.0.3")).toBe(true);
});

test.each([false, true])(
  "a token replaces a host only if gossip has it down: %p",
  async (isDown) => {
    const { mayJoin } = await joinedHost();
    const members: Deps["members"] = () => [{ name: "b", status: "alive", isDown }];
    expect(await mayJoin("10.0.0.3", { members })).toBe(isDown);
  },
);

test("a token does not replace a host with a pinned address at another server", async () => {
  const { mayJoin } = await joinedHost();
  const isElsewhere = async () => true;
  expect(await mayJoin("10.0.0.3", { isElsewhere })).toBe(false);
  expect(await mayJoin("10.0.0.9", { isElsewhere })).toBe(true);
});

test("a token does not replace a host that may still reconnect to a restarted server", async () => {
  const { server, mayJoin } = await joinedHost();
  server.clock.pass(1_000);
  const restarted = { startedMs: server.clock.nowMs() };
  expect(await mayJoin("10.0.0.3", restarted)).toBe(false);
  expect(await mayJoin("10.0.0.2", restarted)).toBe(true);
  server.clock.pass(RECONNECT_MAX_MS);
  expect(await mayJoin("10.0.0.3", restarted)).toBe(true);
});
