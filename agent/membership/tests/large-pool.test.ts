// Tests gossip pools of more than DENSE_POOL_MAX members, up to 10,000, in virtual time. Every
// member runs the agents' real code. Only encryption is skipped, and its overhead is still counted
// in bytes.

import { expect, test } from "bun:test";
import { encodePacket } from "#agent/membership/codec.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import {
  type PoolConfig,
  type SimulatedNode,
  SimulatedPool,
} from "#test/support/network/gossip-pool.ts";

const SEED = Number(process.env["SEED"] ?? 1);

/** Returns a pool whose initial exchanges have ended. */
function poolOf(members: number, more: Partial<PoolConfig> = {}): SimulatedPool {
  const config = { members, seed: SEED, loss: 0.02, delayMaxMs: 5, isUnsealed: true };
  const pool = new SimulatedPool({ ...config, ...more });
  pool.clock.pass(6_000);
  return pool;
}

/** Bytes and packets per member and second. */
function costOf(pool: SimulatedPool, ms: number, everySecond = (): void => {}) {
  const [bytes, packets] = [pool.bytes, pool.datagrams + pool.heartbeats];
  for (let passed = 0; passed < ms; passed += 1_000) {
    everySecond();
    pool.clock.pass(1_000);
  }
  const share = 1_000 / ms / pool.nodes.length;
  return {
    bytes: (pool.bytes - bytes) * share,
    packets: (pool.datagrams + pool.heartbeats - packets) * share,
  };
}

/**
 * Crashes the victims, and returns the milliseconds until all `observers` have marked them all
 * down.
 */
function kill(
  pool: SimulatedPool,
  victims: readonly SimulatedNode[],
  observers = pool.nodes,
): number {
  for (const victim of victims) victim.crash();
  const knows = ({ isUp, markedDown: lowered }: SimulatedNode): boolean =>
    !isUp || victims.every(({ name }) => lowered.has(name));
  return pool.msUntil(() => observers.every(knows), 30_000);
}

/** Members that are adjacent in the ring. */
const inRing = (pool: SimulatedPool, from: number, count: number): SimulatedNode[] =>
  pool.roster.entries.slice(from, from + count).map((entry) => pool.nodeAt(entry));

/**
 * Kills one member, and another together with both of its watchers. `bytes` is the traffic per
 * member beyond `usualBytes` a second.
 */
function deathsIn(pool: SimulatedPool, observers: readonly SimulatedNode[], usualBytes: number) {
  const [lone, three] = [inRing(pool, 10, 1), inRing(pool, 100, 3)];
  const before = pool.bytes;
  for (const victim of three) victim.crash();
  const oneMs = kill(pool, lone, observers);
  const threeMs = oneMs + kill(pool, three, observers);
  const bytes = (pool.bytes - before) / pool.nodes.length - (usualBytes * threeMs) / 1_000;
  return { oneMs, threeMs, bytes };
}

if (isFullTier)
  test("10,000 members with 1 % starved and 2 % loss detect a death within 8 s, without false accusations or more bytes per member", () => {
    const six = poolOf(6);
    six.clock.pass(10_000);
    const ofSix = costOf(six, 300_000);
    const thousand = poolOf(1_000);
    const ofThousand = deathsIn(thousand, thousand.nodes, ofSix.bytes);
    const pool = poolOf(10_000);
    const rest = costOf(pool, 3_000);
    const starved = new Set(pool.nodes.filter((_, i) => i % 100 === 0));
    for (const node of starved) node.starve(2_500, 300);
    const mistakes: string[] = [];
    for (const node of pool.nodes)
      node.onChange = (view) => {
        const subject = pool.nodeAt(view);
        const isAccused = view.isDown || (view.status !== "alive" && view.status !== "unknown");
        if (subject.isUp && !starved.has(subject) && isAccused)
          mistakes.push(`${node.name}: ${view.name} is ${view.status}, down: ${view.isDown}`);
      };
    const stressed = costOf(pool, 12_000);
    const records = Math.max(...pool.nodes.map(({ views }) => views.length));
    const healthy = pool.nodes.filter((node) => !starved.has(node));
    const deaths = deathsIn(pool, healthy, stressed.bytes);
    console.log(JSON.stringify({ ofSix, ofThousand, rest, stressed, records, deaths }));
    expect(mistakes).toEqual([]);
    expect(deaths.threeMs).toBeLessThanOrEqual(8_000);
    expect(rest.bytes).toBeLessThan(1.2 * ofSix.bytes);
    expect(rest.packets).toBeLessThan(1.1 * ofSix.packets);
    expect(stressed.bytes).toBeLessThan(1.5 * ofSix.bytes);
    expect(deaths.bytes).toBeLessThan(1.2 * ofThousand.bytes);
    expect(records).toBeLessThan(256);
  }, 1_800_000);

test("in a large pool only a dead host's clients verify its death, including a later client, and all see its return", () => {
  const callers = new Set(["vm-1", "vm-2"]);
  let lookups = 0;
  const calls = ({ name }: { name: string }): boolean => {
    if (++lookups > 10_000) throw new Error("a member asks without end whom it calls");
    return callers.has(name);
  };
  const pool = poolOf(260, { calls });
  const victim = pool.nodes[0] as SimulatedNode;
  expect(kill(pool, [victim], pool.nodes.slice(1, 3))).toBeLessThan(4_000);
  const late = pool.nodes.find(
    ({ isUp, markedDown: lowered }) => isUp && lowered.size === 0,
  ) as SimulatedNode;
  expect(late.views.find(({ name }) => name === victim.name)?.status).toBe("dead");
  expect(pool.nodes.filter(({ markedDown: lowered }) => lowered.size > 0).length).toBeLessThan(80);
  // Every config version triggers this, even one that adds no destination. That once made the agent
  // loop until it ran out of memory.
  for (const node of pool.nodes) node.swim?.callsChanged();
  expect(late.markedDown.size).toBe(0);
  callers.add(late.name);
  late.swim?.callsChanged();
  expect(pool.msUntil(() => late.markedDown.size === 1, 3_000)).toBeLessThan(3_000);
  victim.start();
  expect(pool.msUntil(() => pool.disagreement() === undefined, 5_000)).toBeLessThan(3_000);
});

test("a host that takes over a dead host's name starts clean", () => {
  const pool = new SimulatedPool({ members: 6, seed: SEED, loss: 0, delayMaxMs: 2 });
  const victim = pool.nodes[0] as SimulatedNode;
  const listAs = (generation: string): void =>
    pool.list(pool.roster.changed([{ ...victim.address, generation }], []));
  listAs("1");
  pool.clock.pass(5_000);
  expect(kill(pool, [victim])).toBeLessThan(2_000);
  listAs("2");
  expect(pool.nodes.flatMap(({ markedDown: lowered }) => [...lowered.keys()])).toEqual([]);
  expect(pool.nodes[1]?.views.find(({ name }) => name === victim.name)?.status).toBe("unknown");
});

if (isFullTier) {
  test("a join and a removal each second hardly raise a large pool's packet rate", () => {
    const pool = poolOf(600);
    const rest = costOf(pool, 5_000);
    let round = 0;
    const churned = costOf(pool, 10_000, () => {
      const [back, gone] = [pool.nodes[round], pool.nodes[++round]] as [
        SimulatedNode,
        SimulatedNode,
      ];
      pool.list(pool.roster.changed([back.address], [gone.name]));
      gone.crash();
      if (!back.isUp) back.start();
    });
    expect(churned.packets).toBeLessThan(1.2 * rest.packets);
    expect(pool.nodes.flatMap(({ markedDown: lowered }) => [...lowered.keys()])).toEqual([]);
  }, 300_000);

  test("after a fifth of a large pool dies at once, clients detect their dead destinations within 8 s", () => {
    const numberOf = (name: string): number => Number(name.slice(3));
    const calls = (from: SimulatedNode, to: string) =>
      numberOf(from.name) % 25 === numberOf(to) % 25;
    const pool = poolOf(500, { calls });
    const victims = pool.nodes.slice(0, 100);
    for (const victim of victims) victim.crash();
    const knows = (node: SimulatedNode): boolean =>
      victims.every(({ name }) => !calls(node, name) || node.markedDown.has(name));
    const living = pool.nodes.slice(100);
    expect(pool.msUntil(() => living.every(knows), 30_000)).toBeLessThanOrEqual(8_000);
    const lowered = living.flatMap((node) => [...node.markedDown.keys()]);
    expect(lowered.filter((name) => numberOf(name) >= 100)).toEqual([]);
  }, 300_000);

  test("a hostile member that claims all others are dead gets none marked down, not even a firewalled one", () => {
    const pool = poolOf(260, { loss: 0, calls: ({ name }) => name === "vm-1" });
    const [hostile, caller, firewalled] = pool.nodes as [
      SimulatedNode,
      SimulatedNode,
      SimulatedNode,
    ];
    caller.crash();
    pool.cuts.add(`${caller.name}>${firewalled.name}`).add(`${firewalled.name}>${caller.name}`);
    caller.start();
    pool.clock.pass(3_000);
    const by = hostile.name;
    const claims = pool.nodes.map(
      ({ name }) => ({ name, status: "dead", incarnation: 7, by }) as const,
    );
    caller.swim?.respond(encodePacket({ message: { is: "exchange", from: by }, claims }));
    for (let step = 0; step < 100; step++) {
      pool.clock.pass(100);
      expect([...caller.markedDown.keys()]).toEqual([]);
    }
    expect(pool.msUntil(() => pool.disagreement() === undefined, 30_000)).toBeLessThan(30_000);
  }, 300_000);

  test("a member of a large pool that repeatedly stalls for 4 s is declared dead only once", () => {
    const pool = poolOf(1_000, { calls: () => false });
    const [flapper, observer] = pool.nodes as [SimulatedNode, SimulatedNode];
    const deaths = new Set<number>();
    observer.onChange = ({ status, incarnation }) => status === "dead" && deaths.add(incarnation);
    for (let round = 0; round < 3; round++) {
      flapper.freeze();
      pool.clock.pass(4_000);
      flapper.thaw();
      pool.clock.pass(1_500);
    }
    expect([...deaths]).toEqual([0]);
    expect(pool.disagreement()).toBeUndefined();
  }, 300_000);
}
