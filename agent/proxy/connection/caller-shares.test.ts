// Tests fair sharing of the agent's connection limit among callers and threads.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { CallerShares, type Share, SLOTS_PER_CALLER } from "./caller-shares.ts";

const CALLER_CAPACITY = 4_096;
const hash = (text: string): number => Bun.hash.crc32(text);

class Connection {
  readonly thread: Thread;
  readonly caller: Share;
  isOpen = true;
  hasSpoken = false;
  constructor(thread: Thread, caller: Share) {
    this.thread = thread;
    this.caller = caller;
    thread.shares.markSilent(caller, this);
  }
  speak(): void {
    this.hasSpoken = true;
    this.thread.shares.unmarkSilent(this.caller, this);
  }
  close(): void {
    this.isOpen = false;
    this.thread.shares.unmarkSilent(this.caller, this);
    this.thread.shares.leave(this.caller);
  }
  cut(): void {
    expect([this.isOpen, this.hasSpoken]).toEqual([true, false]);
    this.close();
  }
}

class Thread {
  readonly shares: CallerShares;
  constructor(agent: Agent) {
    this.shares = new CallerShares(
      {
        connectionsMax: agent.connectionsMax,
        connectionsSlot: 0,
        callerSlots: { first: 1, count: CALLER_CAPACITY * SLOTS_PER_CALLER },
      },
      {
        slots: agent.slots,
        hash,
        wallMs: () => agent.nowMs,
        requestShed: () => {
          for (const { shares } of agent.threads) if (shares !== this.shares) shares.shed();
        },
        onDropped: (caller, _, isFirst) => isFirst && agent.events.push(`dropped ${caller.key}`),
        onRefused: (caller, _, isFirst) => isFirst && agent.events.push(`refused ${caller.key}`),
      },
    );
  }
  connect(caller: string, member?: string): Connection | undefined {
    const share = this.shares.of(caller, member);
    return this.shares.enter(share) ? new Connection(this, share) : undefined;
  }
  many(count: number, caller: string, member?: string): Connection[] {
    return Array.from({ length: count }, () => this.connect(caller, member)).filter(
      (one) => one !== undefined,
    );
  }
}

class Agent {
  readonly slots = new SharedSlots(new ArrayBuffer((1 + CALLER_CAPACITY * SLOTS_PER_CALLER) * 4));
  readonly threads: Thread[] = [];
  readonly events: string[] = [];
  readonly connectionsMax: number;
  nowMs = 600_000;
  constructor(connectionsMax: number, threads = 1) {
    this.connectionsMax = connectionsMax;
    for (let i = 0; i < threads; i++) this.threads.push(new Thread(this));
  }
  get thread(): Thread {
    return this.threads[0] as Thread;
  }
  get open(): number {
    return this.slots.read(0);
  }
}
/** Opens up to `count` connections. Each sends data before the next is opened. */
function talkers(thread: Thread, count: number, caller: string, member?: string): Connection[] {
  const all: Connection[] = [];
  for (let i = 0; i < count; i++) {
    const one = thread.connect(caller, member);
    one?.speak();
    if (one !== undefined) all.push(one);
  }
  return all;
}
const openOf = (connections: readonly Connection[]): number =>
  connections.filter(({ isOpen }) => isOpen).length;

test("one caller may use all connections while no other needs one", () => {
  const agent = new Agent(300);
  expect(openOf(agent.thread.many(300, "a"))).toBe(300);
  expect(agent.events).toEqual([]);
});

test("at the limit the largest caller loses its oldest silent connection", () => {
  const agent = new Agent(300);
  const idle = agent.thread.many(10, "small");
  const greedy = agent.thread.many(400, "greedy");
  expect(greedy).toHaveLength(400);
  expect(greedy.findIndex(({ isOpen }) => isOpen)).toBe(110); // Dropped in arrival order.
  expect(openOf(agent.thread.many(5, "new"))).toBe(5);
  expect([openOf(idle), openOf(greedy), agent.open]).toEqual([10, 285, 300]);
});

test("a caller above its share with no silent connection is rejected, and evicts no other", () => {
  const agent = new Agent(300);
  const others = agent.thread.many(10, "other");
  const greedy = talkers(agent.thread, 290, "greedy");
  expect(agent.thread.connect("greedy")).toBeUndefined();
  expect([openOf(others), openOf(greedy)]).toEqual([10, 290]);
});

test("a caller within its share is admitted up to an eighth beyond the limit if no connection is silent", () => {
  const agent = new Agent(300);
  talkers(agent.thread, 300, "greedy");
  const others = ["b", "c", "d"].flatMap((name) => talkers(agent.thread, 20, name));
  expect(others).toHaveLength(38);
  expect(agent.thread.connect("greedy")).toBeUndefined();
});

test("a caller within its share keeps its silent connections on all threads while the reserve lasts", () => {
  const agent = new Agent(300, 2);
  const other = agent.threads[1] as Thread;
  talkers(agent.thread, 280, "greedy");
  const fresh = [...agent.thread.many(10, "b"), ...other.many(10, "group", "member")];
  for (const thread of agent.threads)
    for (let i = 0; i < 15; i++) {
      agent.nowMs += 10;
      expect(talkers(thread, 1, "c")).toHaveLength(1);
    }
  expect(openOf(fresh)).toBe(20);
  expect(agent.events).toEqual([]);
});

test("members of one group cannot use up the reserve for other callers", () => {
  const agent = new Agent(300);
  talkers(agent.thread, 300, "outsiders", "10.0.0.1");
  const addresses = Array.from({ length: 40 }, (_, i) => `10.0.1.${i}`);
  const members = addresses.flatMap((one) => talkers(agent.thread, 1, "outsiders", one));
  expect(members).toHaveLength(19);
  expect(talkers(agent.thread, 19, "workload")).toHaveLength(19);
});

test("within a group the largest member loses connections first", () => {
  const agent = new Agent(300);
  const quiet = agent.thread.many(20, "outsiders", "10.0.0.1");
  const greedy = agent.thread.many(280, "outsiders", "10.0.0.2");
  expect(agent.thread.many(30, "outsiders", "10.0.0.3")).toHaveLength(30);
  expect(agent.thread.many(30, "workload")).toHaveLength(30);
  expect([openOf(quiet), openOf(greedy)]).toEqual([20, 220]);
});

test("the largest member of a group cannot evict silent connections of other members", () => {
  const agent = new Agent(300);
  const quiet = agent.thread.many(20, "outsiders", "10.0.0.1");
  talkers(agent.thread, 280, "outsiders", "10.0.0.2");
  expect(agent.thread.connect("outsiders", "10.0.0.2")).toBeUndefined();
  expect(openOf(quiet)).toBe(20);
});

test("silent connections on another thread are evicted too", () => {
  const agent = new Agent(300, 2);
  const greedy = agent.thread.many(300, "greedy");
  const other = agent.threads[1] as Thread;
  for (let i = 0; i < 100; i++) {
    agent.nowMs += 10;
    expect(talkers(other, 1, "other")).toHaveLength(1);
  }
  expect([openOf(greedy), agent.open]).toEqual([200, 300]);
});

test("a caller is reported once a minute across all threads", () => {
  const agent = new Agent(10, 3);
  for (const thread of agent.threads) thread.many(20, "greedy");
  expect(agent.events).toEqual(["dropped greedy"]);
  agent.nowMs += 60_000;
  agent.thread.many(5, "greedy");
  expect(agent.events).toEqual(["dropped greedy", "dropped greedy"]);
});

test("callers without connections are forgotten", () => {
  const agent = new Agent(10);
  for (let i = 0; i < 2_000; i++) agent.thread.connect("outsiders", `${i}`)?.close();
  const again = agent.thread.shares.of("outsiders", "1999");
  expect(agent.thread.shares.of("outsiders", "1999")).toBe(again);
  expect(agent.open).toBe(0);
});

// Simulates 40 callers on 3 threads, 5 of which keep opening silent connections. cut() asserts
// throughout that only silent connections are dropped.
for (const seed of [1, 2, 3, 4, 5]) {
  test(`small callers are always admitted while greedy ones open silent connections (seed ${seed})`, () => {
    const agent = new Agent(200, 3);
    const random = new SeededRandom(seed);
    const pick = <T>(from: readonly T[]): T => from[Math.floor(random.unit() * from.length)] as T;
    const lasting: Connection[] = [];
    let refused = 0;
    for (let step = 0; step < 20_000; step++) {
      agent.nowMs += 1;
      const thread = pick(agent.threads);
      if (random.unit() < 0.8) {
        thread.connect(`greedy ${Math.floor(random.unit() * 5)}`);
        continue;
      }
      const one = thread.connect(`small ${Math.floor(random.unit() * 35)}`);
      if (one === undefined) refused++;
      else {
        one.speak();
        lasting.push(one);
      }
      if (lasting.length > 100) lasting.splice(Math.floor(random.unit() * 100), 1)[0]?.close();
      expect(agent.open).toBeLessThanOrEqual(225);
    }
    expect(refused).toBe(0);
    expect(openOf(lasting)).toBe(lasting.length);
  });
}
