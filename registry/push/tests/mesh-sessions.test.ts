// Tests the view of all servers' sessions, through the servers' real routes in virtual time.
import { expect, test } from "bun:test";
import { waitForAgents } from "#cli/client/wait-for-agents.ts";
import { versionSkewProblems } from "#registry/changes/version-skew.ts";
import { hostQueryTopics, topic } from "#registry/http/peers.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import {
  capabilitiesShareOf,
  liveQuery,
  MeshSessions,
  SESSIONS_FRESH_MS,
  statusesQuery,
  statusesShareOf,
} from "#registry/push/mesh-sessions.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";

const DENY = {
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: "none", namespace: "istio-system" },
  spec: { action: "DENY", rules: [{}] },
};

/** Servers a and b on one store. Host vm1 is connected to a, and vm2 to b. */
async function twoServers() {
  const link = new LinkedServers();
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const [a, b] = [new PushedMesh(store), new PushedMesh(store)];
  await a.mesh.open();
  await a.join("vm1", [], "10.0.0.1");
  await a.join("vm2", [], "10.0.0.2");
  await b.mesh.open();
  const factsOf = ({ hub }: PushedMesh) => ({
    hub,
    members: () => [],
    flappingAddress: () => undefined,
  });
  const atB = new MeshSessions({
    ...factsOf(b),
    others: link.othersOf("b"),
    seenByOthers: async () => new Set(),
  });
  link.serve("b", {
    statuses: topic(statusesQuery, ({ epoch }) => statusesShareOf(epoch, factsOf(b))),
    session: topic(liveQuery, ({ host }) => atB.liveHere(host)),
    ...hostQueryTopics(b.hub),
    capabilities: async () => capabilitiesShareOf(b.hub),
  });
  const listed = new Set<string>();
  const sessions = new MeshSessions({
    ...factsOf(a),
    others: link.othersOf("a"),
    seenByOthers: async () => listed,
  });
  new PushedAgent("vm1").connect(a.hub);
  const vm2 = new PushedAgent("vm2");
  vm2.connect(b.hub);
  await a.settle();
  await b.settle();
  const status = async () => {
    const state = await store.state();
    return { epoch: state.epoch, version: state.version, ...(await sessions.statuses(state)) };
  };
  /** Stores the policy at server a, and returns `apply --wait` for it. */
  const apply = async () => {
    const applied = await a.apply([DENY]);
    if (!applied.ok) throw new Error(applied.error.code);
    await a.settle();
    return () =>
      waitForAgents({ status }, applied.value.version, 2 * SESSIONS_FRESH_MS, {
        nowMs: () => link.clock.nowMs(),
        sleep: async (ms) => link.clock.pass(ms),
      });
  };
  /** Server b reads the store, and pushes. */
  const catchUp = async () => {
    await b.mesh.open();
    await b.settle();
  };
  return { link, a, b, vm2, listed, sessions, apply, catchUp };
}

test("apply --wait waits for the agents of another server", async () => {
  const { apply, catchUp } = await twoServers();
  const wait = await apply();
  await expect(wait()).rejects.toThrow(/not on version \d+: vm2$/);
  await catchUp();
  expect(await wait()).toMatchObject({ agents: 2, disconnected: [], missing: [] });
});

test("apply --wait fails if an agent of another server rejects the version", async () => {
  const { vm2, apply, catchUp } = await twoServers();
  const wait = await apply();
  vm2.isRefusing = true;
  await catchUp();
  await expect(wait()).rejects.toThrow("vm2: no");
});

test("apply --wait does not confirm while a silent server may have a host's session", async () => {
  const { link, a, vm2, apply } = await twoServers();
  const wait = await apply();
  link.handlers.delete("b");
  await expect(wait()).rejects.toThrow(/vm2 \(unknown\)\n.*b:15010 is missing/);
  vm2.connect(a.hub);
  await a.settle();
  expect(await wait()).toMatchObject({ agents: 2, missing: [expect.stringContaining("b:15010")] });
});

test("apply --wait does not confirm while a server that cannot be queried lists a session", async () => {
  const { link, listed, apply } = await twoServers();
  const wait = await apply();
  link.listed = [];
  listed.add("vm2");
  await expect(wait()).rejects.toThrow("Consul lists a session of vm2");
  listed.clear();
  expect(await wait()).toMatchObject({ agents: 1, disconnected: ["vm2"] });
});

test("the version check covers the agents of another server, or warns that it could not", async () => {
  const { link, a, b, sessions } = await twoServers();
  const check = async () => {
    link.clock.pass(SESSIONS_FRESH_MS);
    const remote = await sessions.remoteCapabilities();
    const problems = await versionSkewProblems([DENY], { hub: a.hub, remote }, false);
    return problems.map(({ severity, reason }) => `${severity}: ${reason}`);
  };
  expect(await check()).toEqual([]);
  new PushedAgent("vm2", { capabilities: [] }).connect(b.hub);
  await b.settle();
  expect(await check()).toEqual([expect.stringMatching(/^error: the agents of vm2 do not/)]);
  link.handlers.delete("b");
  expect(await check()).toEqual([expect.stringMatching(/^warning: .*b:15010 is missing/)]);
});

test("another server reports a host's session only if it responds to a ping", async () => {
  const { link, b, sessions } = await twoServers();
  const live = () => {
    link.clock.pass(1);
    return sessions.liveElsewhere("vm2");
  };
  expect(await live()).toEqual({ sessions: [], isComplete: true });
  Object.assign(b.hub.sessionOf("vm2") ?? {}, { isAlive: async () => true });
  expect(await live()).toMatchObject({ sessions: [{ ownAddresses: [] }], isComplete: true });
  link.handlers.delete("b");
  expect(await live()).toEqual({ sessions: [], isComplete: false });
});

test("the statuses include the hosts that another server has recently refused", async () => {
  const { link, b, sessions } = await twoServers();
  const refusals = async () => (await sessions.statuses({ epoch: 1, hosts: [] })).refusals;
  b.hub.refusals.add("vm3", "too late");
  expect(await refusals()).toEqual([{ host: "vm3", reason: "too late" }]);
  for (const { clock } of [link, b]) clock.pass(150_000);
  expect(await refusals()).toEqual([]);
});

test.each([
  ["an older silent", "b", 3_000, -1],
  ["an older responding", "a", 0, -1],
  ["a newer silent", "a", 3_000, 1],
])(
  "with %s session at server a, orders and statuses use %s",
  async (_, used, silentMs, laterMs) => {
    const { link, a, b, sessions } = await twoServers();
    Object.assign(new PushedAgent("vm2"), { silentMs }).connect(a.hub);
    await a.settle();
    const queried: string[] = [];
    for (const [name, { hub }, sinceMs] of [
      ["a", a, 5 + laterMs],
      ["b", b, 5],
    ] as const) {
      const query = async () => {
        queried.push(name);
        return { ok: false, error: name };
      };
      Object.assign(hub.sessionOf("vm2") ?? {}, { sinceMs, query });
    }
    const { replies } = await queryHosts({ hub: a.hub, others: link.othersOf("a") }, "upgrade", [
      { host: "vm2", body: { action: "abort" } },
    ]);
    expect([queried, replies.get("vm2")]).toMatchObject([[used], { error: used }]);
    b.hub.noteIssued("vm2", 7);
    const { hosts } = await sessions.statuses({ epoch: 1, hosts: a.hub.latest?.hosts ?? [] });
    expect(hosts[1]?.certificateExpiresAtMs === 7 ? "b" : "a").toBe(used);
  },
);

test("a clone at server a does not hide the status of its original at server b", async () => {
  const { a, b, sessions } = await twoServers();
  new PushedAgent("vm2").connect(a.hub);
  await a.settle();
  Object.assign(a.hub.sessionOf("vm2") ?? {}, { remoteAddress: "10.0.0.9" });
  Object.assign(b.hub.sessionOf("vm2") ?? {}, { remoteAddress: "10.0.0.2" });
  b.hub.noteIssued("vm2", 7);
  const { hosts } = await sessions.statuses({ epoch: 1, hosts: a.hub.latest?.hosts ?? [] });
  expect(hosts[1]?.certificateExpiresAtMs).toBe(7);
});
