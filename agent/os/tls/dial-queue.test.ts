// Tests the adaptive limit on concurrent TLS handshakes to one host.
import { expect, test } from "bun:test";
import { DialQueue, WINDOW_MIN } from "./dial-queue.ts";

const HOST = "10.0.0.2";

function world() {
  const clock = { now: 0 };
  const dials = new DialQueue({ nowMs: () => clock.now });
  /** Handshakes in progress, in start order, each with its caller and a function that ends it. */
  const started: { readonly caller: string; readonly end: () => void }[] = [];
  return {
    clock,
    started,
    enqueue(caller: string, times = 1, isWanted = true, address = HOST): void {
      for (let i = 0; i < times; i++)
        dials.request(address, caller, (end) => {
          if (isWanted) started.push({ caller, end });
          return isWanted;
        });
    },
    /** Ends the oldest handshake. Returns the callers whose handshakes start as a result. */
    next(afterMs = 1): string[] {
      clock.now += afterMs;
      const count = started.length;
      started.shift()?.end();
      return started.slice(count - 1).map(({ caller }) => caller);
    },
  };
}

test("a caller with hundreds of dials delays another only by the handshakes in progress", () => {
  const { enqueue, started, next } = world();
  enqueue("greedy", 300);
  expect(started).toHaveLength(WINDOW_MIN);
  enqueue("other");
  expect(started).toHaveLength(WINDOW_MIN);
  expect([...next(), ...next()]).toContain("other");
});

test("a full queue for one host does not delay dials to other hosts", () => {
  const { enqueue, started } = world();
  enqueue("greedy", 300);
  enqueue("greedy", 1, true, "10.0.0.3");
  expect(started).toHaveLength(WINDOW_MIN + 1);
});

test("the window grows while handshakes are fast, and shrinks when they are slow", () => {
  const { enqueue, started, next } = world();
  enqueue("one", 2_000);
  for (let i = 0; i < 100; i++) next();
  expect(started).toHaveLength(WINDOW_MIN + 100);
  while (started.length > WINDOW_MIN) next(300);
  next(300);
  expect(started).toHaveLength(WINDOW_MIN);
});

test("cancelled dials are skipped, and a handshake that ends twice counts once", () => {
  const { enqueue, started, next } = world();
  enqueue("one", WINDOW_MIN);
  enqueue("gone", 50, false);
  enqueue("other", 3);
  const [first] = started;
  expect(next()).toEqual(["other", "other"]);
  first?.end();
  expect(started).toHaveLength(WINDOW_MIN + 1);
});
