// Tests the timer wheel and its deadlines.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { Deadline, TimerWheel } from "./timer-wheel.ts";

function wheelAt(): { wheel: TimerWheel; at(ms: number): void } {
  let now = 1_000;
  const wheel = new TimerWheel(() => now);
  return {
    wheel,
    at(ms) {
      now = ms;
      wheel.runDue();
    },
  };
}

test("a task runs once, never early and at most two ticks late", () => {
  const { wheel, at } = wheelAt();
  const ran: number[] = [];
  let now = 1_000;
  wheel.after(250, () => ran.push(now));
  for (now = 1_001; now < 2_000; now++) at(now);
  expect(ran.length).toBe(1);
  expect(ran[0]).toBeGreaterThanOrEqual(1_250);
  expect(ran[0]).toBeLessThanOrEqual(1_282);
});

test("a deadline beyond one revolution of the wheel does not fire early", () => {
  const { wheel, at } = wheelAt();
  let hasRun = false;
  wheel.after(60_000, () => {
    hasRun = true;
  });
  for (let now = 1_000; now < 60_900; now += 10) at(now);
  expect(hasRun).toBe(false);
  for (let now = 60_900; now < 61_100; now += 10) at(now);
  expect(hasRun).toBe(true);
});

test("a cancelled deadline never runs, and a moved one runs at its new time only", () => {
  const { wheel, at } = wheelAt();
  const ran: string[] = [];
  const gone = new Deadline(wheel, { onDue: () => ran.push("gone") });
  const moved = new Deadline(wheel, { onDue: () => ran.push("moved") });
  gone.set(1_100);
  moved.set(1_100);
  gone.cancel();
  moved.set(1_500);
  at(1_200);
  expect(ran).toEqual([]);
  at(1_600);
  expect(ran).toEqual(["moved"]);
  expect(wheel.pending).toBe(0);
});

test("a task may cancel another that is due in the same tick", () => {
  const { wheel, at } = wheelAt();
  const ran: string[] = [];
  const a: Deadline = new Deadline(wheel, {
    onDue: () => {
      ran.push("a");
      b.cancel();
    },
  });
  const b: Deadline = new Deadline(wheel, {
    onDue: () => {
      ran.push("b");
      a.cancel();
    },
  });
  a.set(1_100);
  b.set(1_100);
  at(1_300);
  expect(ran.length).toBe(1);
});

test("sleeping for sleepMs never misses a deadline and its slack by more than two ticks", () => {
  const task = fc.tuple(fc.nat(20_000), fc.constantFrom(0, 0, 100, 9_000), fc.boolean());
  const tasks = fc.array(task, { maxLength: 40 });
  fc.assert(
    fc.property(tasks, fc.constantFrom(100, 5_000, 60_000), (all, capMs) => {
      let now = 1_000;
      const wheel = new TimerWheel(() => now);
      let ran = 0;
      const start = (delay: number, slackMs: number, repeats: boolean): void => {
        const due = now + delay;
        const run = (): void => {
          expect(now - due).toBeWithin(0, slackMs + 34);
          if (repeats) start(delay, slackMs, false);
          else ran++;
        };
        wheel.after(delay, run, slackMs);
      };
      for (const one of all) start(...one);
      for (let iterations = 0; iterations < 5_000 && wheel.pending > 0; iterations++) {
        now += Math.max(0.5, wheel.sleepMs(capMs));
        wheel.runDue();
      }
      expect(ran).toBe(all.length);
    }),
    { numRuns: 200 },
  );
});

test("the timeouts of idle connections cause no wake-up before they are due", () => {
  const { wheel, at } = wheelAt();
  for (let i = 0; i < 1_000; i++) wheel.after(60_000 + 17 * i, () => {});
  for (let now = 1_000; now < 55_000; now += 5_000) {
    at(now);
    expect(wheel.sleepMs(5_000)).toBe(5_000);
  }
});

test("a task with slack shares a wake-up, and causes one only at the end of its slack", () => {
  const { wheel, at } = wheelAt();
  const ran: string[] = [];
  wheel.after(200, () => ran.push("poll"), 400);
  expect(wheel.sleepMs(5_000)).toBe(600);
  at(1_300);
  expect(ran).toEqual(["poll"]);
});

test("tasks beyond the limit of one run follow in the next ticks, each once", () => {
  let now = 1_000;
  const wheel = new TimerWheel(() => now);
  const ran: number[] = [];
  for (let i = 0; i < 8_000; i++) wheel.after(i % 100, () => ran.push(i));
  const counts: number[] = [];
  for (now = 1_200; counts.length < 4; now += 16) {
    wheel.runDue(3_000);
    counts.push(ran.length);
  }
  expect([counts, new Set(ran).size]).toEqual([[3_000, 6_000, 8_000, 8_000], 8_000]);
});
