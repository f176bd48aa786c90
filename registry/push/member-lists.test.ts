// Tests both ends of member list deltas: the server's feeds, and the agent's parser and list.

import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { PoolList } from "#agent/control/gossip/member-list.ts";
import { parseServerMessage } from "#agent/control/session/server-messages.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { GossipPool, type MemberFeed } from "./gossip-pool.ts";
import { type ListedHost, POOLED_HOSTS_MAX } from "./member-lists.ts";

const keyOf = (byte: number): string => Buffer.alloc(32, byte).toString("base64");
const host = (i: number, memberSinceMs = i): ListedHost => ({
  name: `vm-${i}`,
  addresses: [`10.0.${i >> 8}.${i & 255}`],
  memberSinceMs,
});
const hostsUpTo = (count: number) => Array.from({ length: count }, (_, i) => host(i));

function serverWith(hosts: readonly ListedHost[], clock = new VirtualClock()) {
  const agents: Agent[] = [];
  const onChange = (): void => {
    for (const agent of agents) agent.pull();
  };
  const pool = new GossipPool({ timers: clock, log: SILENT_LOG, onChange });
  pool.setKeys([keyOf(1)]);
  pool.addServer();
  pool.setHosts(hosts);
  clock.pass(60_000);
  return { pool, clock, agents };
}

class Agent {
  readonly list: PoolList;
  readonly texts: string[] = [];
  #feed: MemberFeed | undefined;

  constructor(files?: StateFiles) {
    this.list = new PoolList({
      files,
      timers: new VirtualClock(),
      log: SILENT_LOG,
      onChange() {},
    });
  }

  connect(to: ReturnType<typeof serverWith>, at = "10.9.9.1"): this {
    this.#feed = to.pool.feedFor("vm-0", at, this.list.tags);
    to.agents.push(this);
    this.texts.length = 0;
    this.pull();
    return this;
  }

  pull(): void {
    const sent = this.#feed?.();
    if (sent === undefined) return;
    this.texts.push(JSON.stringify(sent));
    const parsed = parseServerMessage(JSON.stringify(sent));
    if (!parsed.ok) throw new Error(parsed.error);
    if (parsed.value.type === "members") expect(this.list.apply(parsed.value).ok).toBe(true);
  }

  get entries() {
    return this.list.pool?.roster.entries;
  }
}

test("a join and a leave cost each of 1,000 hosts less than 120 bytes", () => {
  const server = serverWith(hostsUpTo(1_000));
  const agent = new Agent().connect(server);
  for (const count of [1_001, 1_000]) {
    server.pool.setHosts(hostsUpTo(count));
    expect(agent.texts.at(-1)?.length).toBeLessThan(120);
    expect(agent.entries).toHaveLength(count + 1);
    server.clock.pass(2_000);
  }
});

test("100 joins in a second arrive in two messages", () => {
  const server = serverWith(hostsUpTo(1_000));
  const agent = new Agent().connect(server);
  for (let count = 1_001; count <= 1_100; count++) {
    server.pool.setHosts(hostsUpTo(count));
    server.clock.pass(10);
  }
  server.clock.pass(5_000);
  expect(agent.texts).toHaveLength(3);
  expect(agent.entries).toHaveLength(1_101);
});

test("after any joins, moves, removals and returns, deltas give the same list as a whole one", () => {
  const random = new SeededRandom(1);
  const hosts = new Map<number, ListedHost>();
  const server = serverWith([]);
  const [steady, absent] = [new Agent().connect(server), new Agent()];
  for (let step = 0; step < 300; step++) {
    const [i, chance] = [random.int32() & 31, random.unit()];
    if (chance < 0.3) hosts.delete(i);
    else if (chance < 0.6) hosts.set(i, { ...host(i), addresses: [`fd00::${step}`] });
    else hosts.set(i, host(i, step));
    server.pool.setHosts([...hosts.values()]);
    server.clock.pass(random.unit() * 30);
    if (step % 10 === 0) absent.connect({ ...server, agents: [] });
  }
  server.clock.pass(100);
  const { entries } = new Agent().connect(server);
  expect(entries).toHaveLength(hosts.size + 1);
  expect(steady.entries).toEqual(entries);
  expect(absent.connect(server).entries).toEqual(entries);
  expect(absent.texts[0]).toContain('"from"');
});

test("a current agent gets nothing after its own restart and the server's, and no member from another server", async () => {
  const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-members-"));
  const first = serverWith(hostsUpTo(49));
  const files = stateFilesIn(stateDir);
  const agent = new Agent(files).connect(first);
  first.pool.setHosts(hostsUpTo(50));
  agent.list.flush();
  await files.flush();
  const again = new Agent(files);
  await again.list.load();
  expect(again.connect(serverWith(hostsUpTo(50).reverse())).texts).toEqual([]);
  expect(again.entries).toEqual(agent.entries);
  const [text = ""] = again.connect(serverWith(hostsUpTo(50)), "10.9.9.2").texts;
  expect(JSON.parse(text)).toMatchObject({ put: [], remove: [] });
  expect(again.list.pool?.roster.get(SERVER_MEMBER)?.address).toBe("10.9.9.2");
  expect(again.connect(serverWith(hostsUpTo(7))).entries).toHaveLength(8);
  await files.pause();
  rmSync(stateDir, { recursive: true });
});

test("new keys are sent without the member list", () => {
  const server = serverWith(hostsUpTo(50));
  const agent = new Agent().connect(server);
  server.pool.setKeys([keyOf(2), keyOf(1)]);
  expect(agent.texts.at(-1)).not.toContain("vm-");
  expect(agent.list.pool?.keys).toEqual([keyOf(2), keyOf(1)]);
  expect(agent.entries).toHaveLength(51);
});

test("a delta for another list changes nothing, and makes the agent request a whole list", () => {
  const agent = new Agent().connect(serverWith(hostsUpTo(3)));
  expect(agent.list.apply({ from: "other", to: "b", put: [], remove: ["vm-1"] }).ok).toBe(false);
  expect([agent.entries?.length, agent.list.tags]).toEqual([4, undefined]);
});

test("malformed changes are rejected", () => {
  const good = { type: "members", from: "a", to: "b", put: ["vm-1 10.0.0.1 x"], remove: ["vm-2"] };
  expect(parseServerMessage(JSON.stringify(good)).ok).toBe(true);
  for (const bad of [
    { from: undefined },
    { to: "a.b" },
    { put: ["vm-1 example.com"] },
    { put: [1] },
    { remove: Array(10_001).fill("a") },
    { access: { tag: "t", keys: ["short"] } },
    { access: { tag: "t", keys: [], server: "example.com" } },
  ])
    expect(parseServerMessage(JSON.stringify({ ...good, ...bad })).ok).toBe(false);
});

test("a full pool displaces no member", () => {
  const hosts = [{ ...host(POOLED_HOSTS_MAX), name: "a-new" }, ...hostsUpTo(POOLED_HOSTS_MAX)];
  const roster = new Agent().connect(serverWith(hosts)).list.pool?.roster;
  expect([roster?.size, roster?.get("a-new")]).toEqual([POOLED_HOSTS_MAX + 1, undefined]);
});
