// Tests members that are listed but do not respond: their cost to the other members, and how soon
// their return is detected.
import { expect, spyOn, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { FollowUps } from "#agent/membership/follow-ups.ts";
import type { Member } from "#agent/membership/member.ts";
import { MemberTable } from "#agent/membership/member-table.ts";
import { Roster } from "#agent/membership/roster.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type SimulatedNode, SimulatedPool } from "#test/support/network/gossip-pool.ts";

const poolOf = (members: number): SimulatedPool =>
  new SimulatedPool({ members, seed: 1, loss: 0, delayMaxMs: 2, isUnsealed: true });

test.each([
  ["never started", 0],
  ["died", 3_000],
])("40 members that %s cost few dials, and one that starts is seen at once", (_, lifeMs) => {
  const pool = poolOf(43);
  const [observer, sleeper] = [pool.nodes[0], pool.nodes[3]] as [SimulatedNode, SimulatedNode];
  if (lifeMs > 0) pool.clock.pass(lifeMs);
  for (const node of pool.nodes.slice(3)) node.crash();
  pool.clock.pass(60_000);
  const [dials, datagrams] = [spyOn(observer, "request"), spyOn(observer, "send")];
  pool.clock.pass(60_000);
  expect(dials.mock.calls.length / 60).toBeWithin(1, 4.5);
  expect(datagrams.mock.calls.length / 60).toBeLessThan(30);
  sleeper.start();
  const isSeen = (): boolean =>
    observer.views.some((one) => one.name === "vm-3" && one.rttMs !== undefined && !one.isDown);
  expect(pool.msUntil(isSeen, 30_000)).toBeLessThan(3_000);
});

test("a server dials few of 300 unresponsive members, and finds those that start later", () => {
  const config = { members: 301, seed: 1, loss: 0, delayMaxMs: 2, isUnsealed: true };
  const pool = new SimulatedPool({ ...config, server: "vm-0" });
  const server = pool.nodes[0] as SimulatedNode;
  for (const node of pool.nodes.slice(1)) node.crash();
  const dials = spyOn(server, "request");
  pool.clock.pass(30_000);
  expect(dials.mock.calls.length / 30).toBeWithin(1, 10);
  expect(server.markedDown.size).toBe(0);
  for (const sleeper of pool.nodes.slice(3, 8)) {
    sleeper.start();
    const isSeen = (): boolean =>
      server.views.some((one) => one.name === sleeper.name && one.rttMs !== undefined);
    expect(pool.msUntil(isSeen, 3_000)).toBeLessThan(3_000);
    sleeper.crash();
  }
});

test("two halves of a long partition reconverge within 3 s", () => {
  const pool = poolOf(24);
  pool.clock.pass(3_000);
  for (const { name: a } of pool.nodes.slice(0, 12))
    for (const { name: b } of pool.nodes.slice(12)) pool.cuts.add(`${a}>${b}`).add(`${b}>${a}`);
  pool.clock.pass(30_000);
  expect(pool.nodes.map(({ markedDown: lowered }) => lowered.size)).toEqual(
    pool.nodes.map(() => 12),
  );
  pool.cuts.clear();
  expect(pool.msUntil(() => pool.disagreement() === undefined, 30_000)).toBeLessThan(3_000);
});

test("with 10,000 members, declaring a recently returned host dead is delayed by at most 5 s", () => {
  const clock = new VirtualClock();
  const table = new MemberTable({ name: "self" }, new SeededRandom(1));
  const names = Array.from({ length: 10_000 }, (_, i) => `vm-${i}`);
  table.replace(Roster.of(names.map((name) => ({ name, address: "10.0.0.1", port: 1 }))));
  const member = table.get("vm-0") as Member;
  member.known = { status: "alive", incarnation: 1, sinceMs: clock.nowMs() };
  member.returnedMs = clock.nowMs();
  member.isUnreachable = true;
  const dead: Member[] = [];
  new FollowUps({
    table,
    nowMs: () => clock.nowMs(),
    awakeMs: () => clock.nowMs(),
    after: (ms, task) => clock.after(ms, task),
    verify() {},
    ping() {},
    pingByStream() {},
    probeIndirectly(one) {
      for (const third of ["vm-1", "vm-2"]) one.recordIndirectResult(third, false);
    },
    onDead: (one) => dead.push(one),
    onUnconfirmed() {},
  }).suspectLocally(member);
  clock.pass(4_000);
  expect(dead).toEqual([]);
  clock.pass(1_000);
  expect(dead).toEqual([member]);
});

test("a pool of two is quiet again after one member was suspected", () => {
  const pool = poolOf(2);
  const stalled = pool.nodes[1] as SimulatedNode;
  pool.clock.pass(3_000);
  stalled.freeze();
  pool.clock.pass(3_000);
  stalled.thaw();
  pool.clock.pass(30_000);
  expect(pool.disagreement()).toBeUndefined();
  const before = pool.datagrams;
  pool.clock.pass(30_000);
  expect((pool.datagrams - before) / 30).toBeLessThan(1);
});

test("an isolated member backs off from gossiping", () => {
  const pool = poolOf(34);
  pool.clock.pass(3_000);
  for (const { name } of pool.nodes.slice(1)) pool.cuts.add(`vm-0>${name}`).add(`${name}>vm-0`);
  pool.clock.pass(40_000);
  pool.nodes[0]?.swim?.leave(); // news without a receiver
  pool.clock.pass(10_000);
  const rounds = spyOn(MemberTable.prototype, "sample");
  pool.clock.pass(10_000);
  const ofGossip = rounds.mock.calls.filter(([count]) => count === 3).length;
  rounds.mockRestore();
  expect(ofGossip).toBeLessThan(50);
});

test("a server detects the death of its only agent within 3 s", () => {
  const pool = new SimulatedPool({ members: 2, seed: 1, loss: 0, delayMaxMs: 2, server: "vm-0" });
  const [server, agent] = pool.nodes as [SimulatedNode, SimulatedNode];
  pool.clock.pass(32_000);
  agent.crash();
  expect(pool.msUntil(() => server.markedDown.size === 1, 20_000)).toBeLessThan(3_000);
});

test("starved members of a small pool send little, and the last one declares the others dead", () => {
  const pool = poolOf(12);
  const [last, ...others] = pool.nodes as [SimulatedNode, ...SimulatedNode[]];
  pool.clock.pass(5_000);
  for (const node of pool.nodes) node.starve(700, 600);
  pool.clock.pass(10_000);
  const [before, dials] = [pool.datagrams, spyOn(last, "request")];
  pool.clock.pass(20_000);
  expect((pool.datagrams - before) / 20 / pool.nodes.length).toBeLessThan(20);
  expect(dials.mock.calls.length).toBeLessThan(8);
  for (const node of others) node.crash();
  expect(pool.msUntil(() => pool.disagreement() === undefined, 120_000)).toBeLessThan(120_000);
});

test.each([6, 40, 300])("a restarted one of %d members keeps only the dead ones down", (size) => {
  const pool = poolOf(size);
  const [observer, dead, returned, filtered] = pool.nodes as SimulatedNode[];
  if (!observer || !dead || !returned || !filtered) throw new Error("too few members");
  pool.clock.pass(3_000);
  dead.crash();
  pool.clock.pass(10_000);
  observer.crash();
  pool.cuts.add(`${observer.name}>${filtered.name}`).add(`${filtered.name}>${observer.name}`);
  const seenUp = new Set<string>();
  observer.onChange = ({ name, isDown }) => void (isDown || seenUp.add(name));
  observer.start([dead.name, returned.name, filtered.name]);
  expect(pool.msUntil(() => !observer.markedDown.has(returned.name), 1_000)).toBeLessThan(300);
  pool.clock.pass(10_000);
  expect([[...observer.markedDown.keys()], seenUp.has(dead.name)]).toEqual([[dead.name], false]);
  dead.start();
  expect(pool.msUntil(() => observer.markedDown.size === 0, 20_000)).toBeLessThan(20_000);
});
