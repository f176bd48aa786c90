// Seeded simulation of gossip pools in virtual time. SEED, GOSSIP_SEEDS, GOSSIP_MEMBERS and
// GOSSIP_LARGE_SEEDS select other runs. All 100 large runs take an hour on one core.
import { expect, spyOn, test } from "bun:test";
import { decodePacket, encodePacket } from "#agent/membership/codec.ts";
import { fullTierTest, isFullTier, sampleSize } from "#test/support/base/full-tier.ts";
import {
  type PoolConfig,
  type SimulatedNode,
  SimulatedPool,
} from "#test/support/network/gossip-pool.ts";

const SEEDS = Number(process.env["GOSSIP_SEEDS"] ?? (isFullTier ? 2 : 0));
const MEMBERS = Number(process.env["GOSSIP_MEMBERS"] ?? 200);
/** The number of seeds that run with LARGE members. Each takes about half a minute. */
const LARGE_SEEDS = Number(process.env["GOSSIP_LARGE_SEEDS"] ?? 0);
const LARGE = 1_000;
const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const CHURN_STEPS = 12;
/** For timings over many seeds, which do not depend on the cipher. */
const UNSEALED = { isUnsealed: true };

/** Mixes crashes, restarts and one-way partitions, under datagram loss. */
function churn(pool: SimulatedPool): void {
  for (let step = 0; step < CHURN_STEPS; step++) {
    for (let i = 0; i < pool.nodes.length / 100; i++) {
      const node = pool.pick();
      if (!node.isUp) node.start();
      else if (pool.random.unit() < 0.6) node.crash();
      else pool.cuts.add(`${node.name}>${pool.pick().name}`);
    }
    pool.clock.pass(pool.random.unit() * 800);
  }
  pool.cuts.clear();
}

function agreeAfterChurn(members: number, seed: number): void {
  const pool = new SimulatedPool({ members, seed, loss: 0.02, delayMaxMs: 5, isUnsealed: true });
  pool.clock.pass(1_000);
  churn(pool);
  const ms = pool.msUntil(() => pool.disagreement() === undefined, 60_000);
  expect(pool.disagreement()).toBeUndefined();
  expect(ms).toBeLessThan(60_000);
  expect(pool.nodes.some(({ isUp }) => !isUp)).toBe(true);
}

test("a restarted member exchanges its state three times, because its first partner may know nothing", () => {
  const pool = sixMembers(1, UNSEALED);
  const node = pool.pick();
  const dials = spyOn(node, "request");
  node.crash();
  node.start();
  pool.clock.pass(5_000);
  const sent = dials.mock.calls.map(([, bytes]) => decodePacket(bytes)?.message.is);
  expect(sent.filter((is) => is === "exchange")).toHaveLength(3);
});

for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
  test(`${MEMBERS} members agree after churn (seed ${seed})`, () => {
    agreeAfterChurn(MEMBERS, seed);
  }, 300_000);
}
for (let seed = FIRST_SEED; seed < FIRST_SEED + LARGE_SEEDS; seed++) {
  test(`${LARGE} members agree after churn (seed ${seed})`, () => {
    agreeAfterChurn(LARGE, seed);
  }, 300_000);
}

/** Cuts the power of one of six members after `prepare`. The limits are for all others to mark it down. */
function expectDetection(
  { seeds, medianMs, worstMs }: { seeds: number; medianMs: number; worstMs: number },
  prepare: (pool: SimulatedPool, victim: SimulatedNode) => void,
  config: Partial<PoolConfig> = {},
): void {
  const windows = Array.from({ length: seeds }, (_, i) => {
    const pool = sixMembers(i + 1, { ...UNSEALED, ...config });
    const victim = pool.pick();
    prepare(pool, victim);
    victim.crash();
    const others = pool.nodes.filter((node) => node !== victim);
    return pool.msUntil(() => others.every((n) => n.markedDown.has(victim.name)), 20_000);
  }).sort((a, b) => a - b);
  expect(windows[seeds >> 1]).toBeLessThanOrEqual(medianMs);
  expect(windows.at(-1)).toBeLessThanOrEqual(worstMs);
}

for (const restMs of [0, 30_000])
  test(`in a pool of six, a power loss is detected within 1.5 s, with a median of 1.1 s (after ${restMs} ms idle)`, () => {
    const limits = { seeds: 40, medianMs: 1_100, worstMs: 1_500 };
    expectDetection(limits, (pool) => pool.clock.pass(restMs));
  });

test("a power loss soon after an agent restart is detected within 1.5 s", () => {
  expectDetection({ seeds: sampleSize(20), medianMs: 1_200, worstMs: 1_500 }, (pool, victim) => {
    pool.clock.pass(30_000);
    victim.crash();
    pool.clock.pass(200); // too short for others to suspect it
    victim.start();
    pool.clock.pass(3_000);
  });
});

test("a power loss is detected within 2 s when half of the members run an earlier version", () => {
  const limits = { seeds: 20, medianMs: 1_100, worstMs: 2_000 };
  expectDetection(limits, (pool) => pool.clock.pass(30_000), { oldVersionEvery: 2 });
});

test("when all members repeatedly stall for up to 0.4 s, a death is detected within 5 s, with a median of 3 s", () => {
  expectDetection({ seeds: sampleSize(30), medianMs: 3_000, worstMs: 5_000 }, (pool) => {
    for (const node of pool.nodes) node.starve(400, 600);
    pool.clock.pass(10_000);
  });
});

test("a power loss after a freeze and late acks is detected within 2 s", () => {
  expectDetection({ seeds: sampleSize(20), medianMs: 1_200, worstMs: 2_000 }, (pool, victim) => {
    victim.freeze();
    pool.clock.pass(3_000);
    victim.thaw();
    pool.clock.pass(2_000);
  });
});

test("a restarted member without its old state refutes its death within 3 s", () => {
  const pool = sixMembers(3);
  const victim = pool.nodes[2];
  victim?.crash();
  pool.clock.pass(5_000);
  expect(pool.disagreement()).toBeUndefined();
  victim?.start();
  const ms = pool.msUntil(() => pool.disagreement() === undefined, 10_000);
  expect(ms).toBeLessThan(3_000);
});

test("a member that cannot send is marked down within 1.5 s, and recovers when it can", () => {
  const pool = sixMembers(4);
  const [mute, ...others] = pool.nodes;
  for (const other of others) pool.cuts.add(`${mute?.name}>${other.name}`);
  const ms = pool.msUntil(() => others.every((n) => n.markedDown.has(mute?.name ?? "")), 10_000);
  expect(ms).toBeLessThan(1_500);
  pool.cuts.clear();
  expect(pool.msUntil(() => pool.disagreement() === undefined, 10_000)).toBeLessThan(5_000);
});

test("two members that cannot reach each other mark only each other down, and neither is declared dead", () => {
  const pool = sixMembers(5);
  const [a, b, ...others] = pool.nodes;
  pool.cuts.add(`${a?.name}>${b?.name}`);
  pool.clock.pass(8_000);
  expect([...(a?.markedDown.keys() ?? [])]).toEqual(["vm-1"]);
  expect([...(b?.markedDown.keys() ?? [])]).toEqual(["vm-0"]);
  for (const other of others) expect(other.markedDown.size).toBe(0);
  for (const node of pool.nodes)
    for (const view of node.views) expect(view.status === "dead").toBe(false);
});

test("false claims by a hostile member with the keys neither mark members down nor add members", () => {
  const pool = sixMembers(6);
  const [hostile, subject, ...others] = pool.nodes;
  const keyring = pool.keyring();
  for (let round = 0; round < 200; round++) {
    const by = `vm-${pool.random.int32() & 7}`;
    const incarnation = round % 3 === 0 ? 2 ** 32 - 1 : round;
    const status = round % 2 === 0 ? "dead" : "suspect";
    const claims = [
      { name: subject?.name ?? "", status, incarnation, by } as const,
      { name: "vm-99", status: "alive", incarnation: 1, by } as const,
    ];
    const message = { is: "gossip", from: hostile?.name ?? "" } as const;
    const sealed = keyring.seal(encodePacket({ message, claims })) ?? new Uint8Array();
    for (const other of others) other.swim?.receive(sealed);
    pool.clock.pass(50);
    for (const other of others) expect(other.markedDown.size).toBe(0);
  }
  for (const node of pool.nodes) expect(node.views.some((v) => v.name === "vm-99")).toBe(false);
});

test("forged acks without the probe's nonce do not keep a dead member up", () => {
  const pool = sixMembers(7);
  const [hostile, victim, ...others] = pool.nodes;
  const keyring = pool.keyring();
  victim?.crash();
  for (let round = 0; round < 60; round++) {
    const message = {
      is: "ack",
      nonce: pool.random.int32() >>> 0,
      from: victim?.name ?? "",
      isLeaving: false,
      wallSeconds: Math.floor(pool.clock.wallMs() / 1_000),
    } as const;
    const claims = [
      { name: message.from, status: "alive", incarnation: round, by: message.from } as const,
    ];
    const sealed = keyring.seal(encodePacket({ message, claims })) ?? new Uint8Array();
    for (const other of others) other.swim?.receive(sealed);
    pool.clock.pass(50);
  }
  expect(hostile?.markedDown.has("vm-1")).toBe(true);
  for (const other of others) expect(other.markedDown.has("vm-1")).toBe(true);
});

test("a member accuses no others after a freeze, and a member that leaves is marked down", () => {
  const pool = sixMembers(8);
  const [sleeper, leaver, ...others] = pool.nodes;
  sleeper?.freeze();
  pool.clock.pass(4_000);
  for (const other of others) expect(other.markedDown.has("vm-0")).toBe(true);
  sleeper?.thaw();
  pool.clock.pass(2_000);
  expect(pool.nodes.flatMap((node) => [...node.markedDown.keys()])).toEqual([]);
  leaver?.swim?.leave();
  pool.clock.pass(500);
  for (const other of others) expect([...other.markedDown.keys()]).toEqual(["vm-1"]);
});

test("a member that stops right after its leave is known to have left", () => {
  const pool = sixMembers(8);
  const [leaver, ...others] = pool.nodes;
  leaver?.swim?.leave();
  leaver?.swim?.stop();
  pool.clock.pass(2_000);
  for (const other of others)
    expect(other.swim?.members.find(({ name }) => name === "vm-0")?.status).toBe("left");
});

test("a host whose clock is ten minutes off is marked down within 2 s, and recovers once its clock is set", () => {
  for (const aheadMs of [-600_000, 600_000]) {
    for (let seed = 1; seed <= sampleSize(10); seed++) {
      const pool = sixMembers(seed, UNSEALED);
      const [wrong, ...others] = pool.nodes as [SimulatedNode, ...SimulatedNode[]];
      wrong.machine.clockAheadMs = aheadMs;
      const isLowered = () => others.every(({ markedDown: lowered }) => lowered.has("vm-0"));
      expect(pool.msUntil(isLowered, 10_000)).toBeLessThanOrEqual(2_000);
      expect(Math.round((wrong.knownAheadMs ?? 0) / 60_000)).toBe(aheadMs / 60_000);
      const seen = others[0]?.views.find(({ name }) => name === "vm-0");
      expect(Math.round((seen?.clockAheadMs ?? 0) / 60_000)).toBe(aheadMs / 60_000);
      pool.clock.pass(20_000);
      expect(isLowered()).toBe(true);
      expect(pool.nodes.map(({ markedDown: lowered }) => lowered.size)).toEqual([0, 1, 1, 1, 1, 1]);
      wrong.machine.clockAheadMs = 0;
      expect(pool.msUntil(() => pool.disagreement() === undefined, 10_000)).toBeLessThan(3_000);
      expect(wrong.knownAheadMs).toBeUndefined();
    }
  }
});

test("no member is marked down when half of the clocks are wrong", () => {
  const pool = sixMembers(11);
  for (const node of pool.nodes.slice(0, 3)) node.machine.clockAheadMs = 3_600_000;
  pool.clock.pass(10_000);
  for (const node of pool.nodes) expect(node.markedDown.size).toBe(0);
});

fullTierTest()(
  "a large pool learns from a member's own report that its clock is off, and that it is right again",
  () => {
    const pool = new SimulatedPool({
      members: 200,
      seed: 3,
      loss: 0.01,
      delayMaxMs: 5,
      isUnsealed: true,
    });
    pool.clock.pass(20_000);
    const [wrong, ...others] = pool.nodes as [SimulatedNode, ...SimulatedNode[]];
    wrong.machine.clockAheadMs = -600_000;
    const isLowered = () => others.every(({ markedDown: lowered }) => lowered.has("vm-0"));
    // The member's clock readings come from the members that it probed in the last six seconds.
    expect(pool.msUntil(isLowered, 30_000)).toBeLessThan(10_000);
    wrong.machine.clockAheadMs = 0;
    expect(
      pool.msUntil(() => others.every(({ markedDown: lowered }) => lowered.size === 0), 30_000),
    ).toBeLessThan(10_000);
  },
);

test("60 members detect a death within 1.8 s, and send little gossip when all of them are starved of CPU", () => {
  const config = { members: 60, loss: 0.01, delayMaxMs: 2, isUnsealed: true, seed: 2 };
  const pool = new SimulatedPool(config);
  pool.clock.pass(20_000);
  const [victim, ...others] = pool.nodes as [SimulatedNode, ...SimulatedNode[]];
  victim.crash();
  const isOut = (): boolean => others.every(({ markedDown: lowered }) => lowered.has(victim.name));
  expect(pool.msUntil(isOut, 10_000)).toBeLessThanOrEqual(1_800);
  for (const node of others) node.starve(700, 600);
  pool.clock.pass(5_000);
  const before = pool.datagrams;
  pool.clock.pass(10_000);
  // With a rumour for each suspicion, a member sent 87 datagrams a second.
  expect((pool.datagrams - before) / 10 / others.length).toBeLessThan(30);
});

test("a host that half of 60 members cannot reach causes no lasting gossip", () => {
  const pool = new SimulatedPool({
    members: 60,
    loss: 0,
    delayMaxMs: 2,
    isUnsealed: true,
    seed: 1,
  });
  pool.clock.pass(20_000);
  const [cut, ...others] = pool.nodes as [SimulatedNode, ...SimulatedNode[]];
  for (const { name } of others.slice(0, 29))
    pool.cuts.add(`${name}>${cut.name}`).add(`${cut.name}>${name}`);
  pool.clock.pass(40_000);
  const before = pool.datagrams;
  pool.clock.pass(20_000);
  expect((pool.datagrams - before) / 20 / 60).toBeLessThan(3);
});

test("a restarted member of 60 learns the incarnation of one that has refuted", () => {
  const pool = new SimulatedPool({
    members: 60,
    loss: 0,
    delayMaxMs: 2,
    isUnsealed: true,
    seed: 1,
  });
  pool.clock.pass(20_000);
  const [slow, restarted, witness] = pool.nodes as [SimulatedNode, SimulatedNode, SimulatedNode];
  const seenBy = ({ views }: SimulatedNode) =>
    views.find(({ name }) => name === slow.name)?.incarnation;
  slow.freeze();
  pool.clock.pass(2_000);
  slow.thaw();
  pool.clock.pass(3_000);
  for (const node of [slow, restarted]) {
    node.crash();
    node.start();
    pool.clock.pass(10_000);
  }
  expect(seenBy(witness)).toBeGreaterThan(0);
  expect(seenBy(restarted)).toBe(seenBy(witness));
});

test("the power loss of a whole rack is detected within 3 s", () => {
  const config = { members: 50, loss: 0.001, delayMaxMs: 2, isUnsealed: true };
  for (let seed = 1; seed <= sampleSize(5); seed++) {
    const pool = new SimulatedPool({ ...config, seed });
    pool.clock.pass(40_000);
    const [rack, others] = [pool.nodes.slice(0, 20), pool.nodes.slice(20)];
    for (const node of rack) node.crash();
    const areOut = (node: SimulatedNode): boolean =>
      rack.every(({ name }) => node.markedDown.has(name));
    expect(pool.msUntil(() => others.every(areOut), 10_000)).toBeLessThanOrEqual(3_000);
    expect(others.every(({ markedDown: lowered }) => lowered.size === rack.length)).toBe(true);
  }
});

test("an idle member sends a few heartbeats and one datagram per second, and does not reply to non-members", () => {
  const pool = sixMembers(9, { loss: 0 });
  const perSecond = (count: number): number => count / 6 / 10;
  const young = pool.datagrams;
  pool.clock.pass(10_000);
  expect(perSecond(pool.datagrams - young)).toBeLessThan(15);
  pool.clock.pass(10_000);
  const [datagrams, heartbeats] = [pool.datagrams, pool.heartbeats];
  pool.clock.pass(10_000);
  expect(perSecond(pool.datagrams - datagrams)).toBeLessThan(1.1);
  expect(perSecond(pool.heartbeats - heartbeats)).toBeLessThan(9);
  const node = pool.nodes[0];
  const sent = pool.datagrams;
  const refused = node?.swim?.refused ?? 0;
  const message = { is: "ping", nonce: 1, from: "stranger", to: "vm-0" } as const;
  node?.swim?.receive(pool.keyring().seal(encodePacket({ message, claims: [] })) as Uint8Array);
  node?.swim?.receive(Uint8Array.of(1, 2, 3));
  expect(node?.swim?.refused).toBe(refused + 2);
  expect(pool.datagrams).toBe(sent);
});

function sixMembers(seed: number, others: Partial<PoolConfig> = {}): SimulatedPool {
  const pool = new SimulatedPool({ members: 6, seed, loss: 0.01, delayMaxMs: 2, ...others });
  pool.clock.pass(5_000);
  expect(pool.disagreement()).toBeUndefined();
  return pool;
}
