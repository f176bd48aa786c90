import { expect, test } from "bun:test";
import { DialQueue, WINDOW_MIN } from "./dial-queue.ts";

const HOST = "10.0.0.2";

function world() {
  const clock = { now: 0 };
  const dials = new DialQueue({ nowMs: () => clock.now });
  /** Handshakes under way, in the order they began: whose, and how to end them. */
  const started: { readonly caller: string; readonly end: () => void }[] = [];
  return {
    ...{ clock, started },
    enqueue(caller: string, times = 1, isWanted = true, address = HOST): void {
      for (let i = 0; i < times; i++)
        dials.request(address, caller, (end) => {
          if (isWanted) started.push({ caller, end });
          return isWanted;
        });
    },
    /** The oldest one ends; whose handshakes begin then. */
    next(afterMs = 1): string[] {
      clock.now += afterMs;
      const count = started.length;
      started.shift()?.end();
      return started.slice(count - 1).map(({ caller }) => caller);
    },
  };
}

test("a caller with hundreds of dials delays another by no more than are under way", () => {
  const { enqueue, started, next } = world();
  enqueue("greedy", 300);
  expect(started).toHaveLength(WINDOW_MIN);
  enqueue("other");
  expect(started).toHaveLength(WINDOW_MIN);
  expect([...next(), ...next()]).toContain("other");
});

test("other hosts are dialled at once meanwhile", () => {
  const { enqueue, started } = world();
  enqueue("greedy", 300);
  enqueue("greedy", 1, true, "10.0.0.3");
  expect(started).toHaveLength(WINDOW_MIN + 1);
});

test("more are under way while handshakes are quick, and fewer again once the host is behind", () => {
  const { enqueue, started, next } = world();
  enqueue("one", 2_000);
  for (let i = 0; i < 100; i++) next();
  expect(started).toHaveLength(WINDOW_MIN + 100);
  while (started.length > WINDOW_MIN) next(300);
  next(300);
  expect(started).toHaveLength(WINDOW_MIN);
});

test("dials that nothing wants any more take no turn, and an end that is told twice counts once", () => {
  const { enqueue, started, next } = world();
  enqueue("one", WINDOW_MIN);
  enqueue("gone", 50, false);
  enqueue("other", 3);
  const [first] = started;
  expect(next()).toEqual(["other", "other"]);
  first?.end();
  expect(started).toHaveLength(WINDOW_MIN + 1);
});
