// Tests fair sharing of an app's concurrency limit among callers, in virtual time. Two threads of
// an agent share the slots.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { AdaptiveLimit } from "./adaptive-limit.ts";
import { FairShares, type Share } from "./fair-shares.ts";

const [SLOT, CALLER_SLOTS] = [0, 61];
const RESPONSE_MS = 20;
const WAIT_MS = 1_000;

class World {
  readonly clock = new VirtualClock();
  readonly slots = new SharedSlots(new ArrayBuffer((CALLER_SLOTS + 1) * 5 * 4));
  readonly threads: readonly FairShares[];
  /** Requests that the app is processing, and those queued inside it. */
  #working = 0;
  readonly #queued: (() => void)[] = [];
  /** Latency of each served request from its arrival, by caller. */
  readonly took = new Map<string, number[]>();
  readonly refused = new Map<string, number>();
  readonly #capacity: number;
  responseMs = RESPONSE_MS;
  /** Callers that disconnect just before their response. */
  readonly impatient = new Set<string>();

  constructor(capacity: number, limit: number | "measured", threads = 1) {
    this.#capacity = capacity;
    this.threads = Array.from(
      { length: threads },
      () =>
        new FairShares(
          {
            limit:
              limit === "measured" ? new AdaptiveLimit(this.slots, SLOT, this.clock, 0) : limit,
            queue: 100,
            waitMs: WAIT_MS,
            slot: SLOT,
            buckets: Array.from({ length: CALLER_SLOTS }, (_, i) => SLOT + 5 * (i + 1)),
          },
          {
            slots: this.slots,
            clock: this.clock,
            timers: this.clock,
            soon: (task) => void this.clock.after(0, task),
            hashOf: (text) => text.charCodeAt(0),
          },
        ),
    );
  }

  /** Starts the work as soon as the app has capacity. */
  #work(responseMs: number, done: () => void): void {
    if (this.#working >= this.#capacity) {
      this.#queued.push(() => this.#work(responseMs, done));
      return;
    }
    this.#working++;
    this.clock.after(responseMs, () => {
      this.#working--;
      this.#queued.shift()?.();
      done();
    });
  }

  request(caller: string, share: Share, responseMs = this.responseMs, over = () => {}): void {
    const arrivalMs = this.clock.nowMs();
    const start = (): void => {
      share.claim();
      const startMs = this.clock.nowMs();
      this.#work(responseMs, () => {
        const took = this.took.get(caller) ?? [];
        took.push(this.clock.nowMs() - arrivalMs);
        this.took.set(caller, took);
        share.release(startMs, !this.impatient.has(caller));
        over();
      });
    };
    const refuse = (): void => {
      this.refused.set(caller, (this.refused.get(caller) ?? 0) + 1);
      over();
    };
    if (share.hasCapacity) start();
    else if (!share.mayWait(share.waitMs)) refuse();
    else this.#wait(share, start, refuse);
  }

  #wait(share: Share, start: () => void, refuse: () => void): void {
    const resume = (): void => {
      late.cancel();
      start();
    };
    const late = this.clock.after(share.waitMs, () => {
      share.leave(resume);
      refuse();
    });
    share.wait(resume);
  }

  /** Sends requests at an even rate for `forMs`. */
  send(caller: string, perSecond: number, forMs: number, thread = 0, weight = 1): void {
    const share = (this.threads[thread] as FairShares).of(caller, weight);
    let left = (forMs * perSecond) / 1_000;
    const next = (): void => {
      if (--left > 0) this.clock.after(1_000 / perSecond, next);
      this.request(caller, share);
    };
    this.clock.after(0, next);
  }

  p99(caller: string): number {
    const sorted = [...(this.took.get(caller) ?? [])].sort((a, b) => a - b);
    return sorted[Math.floor(sorted.length * 0.99)] ?? Number.NaN;
  }
  served = (caller: string): number => this.took.get(caller)?.length ?? 0;
}

// 10 concurrent requests of 20 ms each give 500 per second.
test.each([1, 2])(
  "a caller that sends 50 times its share barely affects the others, with %d threads",
  (threads) => {
    const world = new World(10, 10, threads);
    world.send("a", 50, 10_000);
    world.send("b", 50, 10_000, threads - 1);
    world.send("greedy", 6_000, 10_000, threads - 1);
    world.clock.pass(12_000);
    expect([world.refused.get("a"), world.refused.get("b")]).toEqual([undefined, undefined]);
    expect([world.served("a"), world.served("b")]).toEqual([500, 500]);
    expect(world.p99("a")).toBeLessThanOrEqual(2 * RESPONSE_MS);
    expect(world.p99("b")).toBeLessThanOrEqual(2 * RESPONSE_MS);
    // The greedy caller uses all remaining capacity.
    expect(world.served("greedy")).toBeGreaterThan(3_500);
    expect(world.slots.read(SLOT) + world.slots.read(SLOT + 1)).toBe(0);
  },
);

test("capacity is divided by weight among callers that exceed it", () => {
  const world = new World(12, 12, 2);
  world.send("a", 2_000, 5_000, 0, 1);
  world.send("b", 2_000, 5_000, 1, 2);
  world.send("c", 2_000, 5_000, 0, 3);
  world.clock.pass(7_000);
  const [a, b, c] = [world.served("a"), world.served("b"), world.served("c")];
  expect(b / a).toBeCloseTo(2, 0);
  expect(c / a).toBeCloseTo(3, 0);
  expect(a + b + c).toBeGreaterThan(2_800);
});

test("requests that cannot be served in time are rejected, and the others meet the wait limit", () => {
  const world = new World(1, 1);
  const share = (world.threads[0] as FairShares).of("a", 1);
  for (let i = 0; i < 80; i++) {
    world.request("a", share);
    world.clock.pass(1);
  }
  world.clock.pass(5_000);
  expect(world.served("a") + (world.refused.get("a") ?? 0)).toBe(80);
  expect(world.refused.get("a")).toBeGreaterThan(20);
  expect(world.p99("a")).toBeLessThanOrEqual(1_000 + 2 * RESPONSE_MS);
});

test("the adaptive limit finds the app's capacity, and adapts when the app slows down", () => {
  const world = new World(10, "measured");
  const load = (ms: number): void => {
    world.send("greedy", 1_000, ms);
    world.send("a", 25, ms);
    world.clock.pass(ms + 1_000);
    // At twice the app's capacity its responses take twice as long.
    expect(world.threads[0]?.limit).toBeGreaterThanOrEqual(10);
    expect(world.threads[0]?.limit).toBeLessThanOrEqual(25);
  };
  load(5_000);
  expect(world.p99("a")).toBeLessThanOrEqual(2 * RESPONSE_MS);
  world.clock.pass(60_000);
  world.responseMs = 4 * RESPONSE_MS;
  load(10_000);
  expect(world.refused.get("a")).toBeUndefined();
});

test("a single permit is divided by weight too", () => {
  const world = new World(1, 1);
  world.send("a", 100, 20_000, 0, 1);
  world.send("b", 100, 20_000, 0, 3);
  world.clock.pass(22_000);
  expect(world.served("b") / world.served("a")).toBeCloseTo(3, 0);
  expect(world.served("a") + world.served("b")).toBeGreaterThan(950);
});

/** Returns a caller name that hashes to index `at`. */
const callerAt = (at: number): string => String.fromCharCode(10 * CALLER_SLOTS + at);

/**
 * Simulates `greedy` callers that always have requests waiting. One known caller sends every two
 * seconds, and a new caller every ten seconds. Returns the percentage of requests that these two
 * kinds lose, and the greedy callers' share of the app's time.
 */
function contend(limit: number, greedy: number, greedyMs: number, threads = 1, hangUp = false) {
  const random = new SeededRandom(1);
  const world = new World(limit, limit, threads);
  if (hangUp) world.impatient.add("greedy");
  const shareOf = (at: number) => (world.threads[at % threads] as FairShares).of(callerAt(at), 1);
  const vary = (ms: number): number => ms * (0.5 + random.unit());
  for (let i = 0; i < greedy; i++) {
    const share = shareOf(CALLER_SLOTS - 1 - i);
    const again = (): void =>
      world.request("greedy", share, vary(greedyMs), () => void world.clock.after(vary(20), again));
    for (let j = 0; j < 3 + (3 * limit) / greedy; j++) again();
  }
  const modest = (everyMs: number, name: string, next: () => Share): void => {
    const again = (): void => {
      world.request(name, next(), RESPONSE_MS);
      world.clock.after(vary(everyMs), again);
    };
    again();
  };
  const known = shareOf(0);
  modest(2_000, "known", () => known);
  let arrivals = 0;
  modest(10_000, "new", () => shareOf(1 + (arrivals++ % (CALLER_SLOTS - 1 - greedy))));
  world.clock.pass(CONTENTION_MS);
  const lost = ["known", "new"].map((name) => {
    const refused = world.refused.get(name) ?? 0;
    return Math.round((100 * refused) / (refused + world.served(name)));
  });
  const used = (world.served("greedy") * greedyMs) / CONTENTION_MS / limit;
  return { lost, used };
}
const CONTENTION_MS = 400_000;

test.each([
  // Permits, greedy callers, their response time in ms, threads, their minimum utilisation.
  [1, 6, 50, 1, 0.95],
  [4, 6, 50, 2, 0.95],
  [4, 1, 3_000, 1, 0.7],
  [4, 2, 3_000, 2, 0.7],
  [4, 12, 3_000, 1, 0.7],
  [10, 6, 3_000, 2, 0.85],
])(
  "with %p permits, %p greedy callers with responses of %p ms do not starve others, on %p threads",
  (limit, greedy, greedyMs, threads, least) => {
    const { lost, used } = contend(limit, greedy, greedyMs, threads);
    expect(Math.max(...lost)).toBeLessThanOrEqual(5);
    expect(used).toBeGreaterThan(least);
  },
);

test("a caller that sends long requests one at a time stays within its share", () => {
  const world = new World(4, 4);
  const [greedy, steady] = ["a", "b"].map((name) => (world.threads[0] as FairShares).of(name, 1));
  const repeat = (caller: string, share: Share | undefined, responseMs: number): void =>
    world.request(caller, share as Share, responseMs, () => {
      world.clock.after(20, () => repeat(caller, share, responseMs));
    });
  for (let i = 0; i < 12; i++) repeat("greedy", greedy, 3_000 + 100 * i);
  repeat("steady", steady, 3_000);
  world.clock.pass(CONTENTION_MS);
  expect(world.refused.get("steady") ?? 0).toBeLessThanOrEqual(3); // Until the limiter has learned that requests are long.
  expect(world.p99("steady")).toBeLessThan(3_500);
});

test("greedy callers that disconnect before their responses are still charged for their permits", () => {
  expect(Math.max(...contend(4, 8, 3_000, 1, true).lost)).toBeLessThanOrEqual(5);
});

test("a caller's requests to two ports alternate", () => {
  const world = new World(1, 1);
  const [one, other] = ["a", "a"].map((name) => (world.threads[0] as FairShares).of(name, 1));
  for (let i = 0; i < 20; i++) {
    world.request("one", one as Share);
    world.request("other", other as Share);
  }
  world.clock.pass(20 * RESPONSE_MS);
  expect(Math.abs(world.served("one") - world.served("other"))).toBeLessThanOrEqual(1);
});

test.each([
  [3_000, 3], // One permit stays free for a possible new caller.
  [300, 4],
])("a sole caller with responses of %p ms gets %p of 4 permits", (responseMs, permits) => {
  const world = new World(4, 4);
  const share = (world.threads[0] as FairShares).of("a", 1);
  const again = (): void =>
    world.request("a", share, responseMs, () => void world.clock.after(20, again));
  for (let i = 0; i < 10; i++) again();
  world.clock.pass(CONTENTION_MS);
  expect((world.served("a") * responseMs) / CONTENTION_MS).toBeCloseTo(permits, 0);
});
