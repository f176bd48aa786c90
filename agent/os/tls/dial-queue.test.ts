import { expect, test } from "bun:test";
import { DialTurns, WINDOW_MIN } from "./dial-queue.ts";

const HOST = "10.0.0.2";

function world() {
  const clock = { now: 0 };
  const dials = new DialTurns({ nowMs: () => clock.now });
  /** Handshakes under way, in the order they began: whose, and how to end them. */
  const begun: { readonly caller: string; readonly end: () => void }[] = [];
  return {
    ...{ clock, begun },
    asks(caller: string, times = 1, isWanted = true, address = HOST): void {
      for (let i = 0; i < times; i++)
        dials.ask(address, caller, (end) => {
          if (isWanted) begun.push({ caller, end });
          return isWanted;
        });
    },
    /** The oldest one ends; whose handshakes begin then. */
    next(afterMs = 1): string[] {
      clock.now += afterMs;
      const count = begun.length;
      begun.shift()?.end();
      return begun.slice(count - 1).map(({ caller }) => caller);
    },
  };
}

test("a caller with hundreds of dials delays another by no more than are under way", () => {
  const { asks, begun, next } = world();
  asks("greedy", 300);
  expect(begun).toHaveLength(WINDOW_MIN);
  asks("other");
  expect(begun).toHaveLength(WINDOW_MIN);
  expect([...next(), ...next()]).toContain("other");
});

test("other hosts are dialled at once meanwhile", () => {
  const { asks, begun } = world();
  asks("greedy", 300);
  asks("greedy", 1, true, "10.0.0.3");
  expect(begun).toHaveLength(WINDOW_MIN + 1);
});

test("more are under way while handshakes are quick, and fewer again once the host is behind", () => {
  const { asks, begun, next } = world();
  asks("one", 2_000);
  for (let i = 0; i < 100; i++) next();
  expect(begun).toHaveLength(WINDOW_MIN + 100);
  while (begun.length > WINDOW_MIN) next(300);
  next(300);
  expect(begun).toHaveLength(WINDOW_MIN);
});

test("dials that nothing wants any more take no turn, and an end that is told twice counts once", () => {
  const { asks, begun, next } = world();
  asks("one", WINDOW_MIN);
  asks("gone", 50, false);
  asks("other", 3);
  const [first] = begun;
  expect(next()).toEqual(["other", "other"]);
  first?.end();
  expect(begun).toHaveLength(WINDOW_MIN + 1);
});
