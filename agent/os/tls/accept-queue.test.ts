// Tests the fair queue that limits TLS handshakes per loop iteration.
import { expect, test } from "bun:test";
import { HandshakeQueue, type HandshakeWaiter } from "./accept-queue.ts";

const STEPS = 4;

/**
 * Creates a queue whose loop iterations run by hand, and records which handshakes start in each.
 */
function world() {
  const clock = { now: 0 };
  const scheduled: (() => void)[] = [];
  const yields = { count: 0 };
  const loop = { nowMs: () => clock.now, yieldSoon: () => void yields.count++ };
  const queue = new HandshakeQueue(loop, STEPS, (call) => void scheduled.push(call));
  const events: string[] = [];
  const waiter = (name: string, steps: number, isOpen = true): HandshakeWaiter => ({
    caller: name.split(" ")[1] ?? "",
    handshakeSteps: steps,
    beginHandshake() {
      if (isOpen) events.push(name);
      return isOpen;
    },
    refuseHandshake: () => void events.push(`${name} refused`),
  });
  return {
    clock,
    queue,
    yields,
    events,
    enqueue(name: string, steps: number, isOpen = true): void {
      if (queue.request(waiter(name, steps, isOpen))) events.push(`${name} at once`);
    },
    /** Runs one iteration and returns its events. Undefined means that the queue scheduled none. */
    iterate(): string[] | undefined {
      const call = scheduled.shift();
      expect(scheduled).toEqual([]); // At most one iteration is scheduled at a time.
      events.length = 0;
      call?.();
      return call && [...events];
    },
  };
}

test("handshakes start in arrival order, within the step budget of each iteration", () => {
  const { enqueue, events, iterate } = world();
  for (const name of ["a", "b", "c", "d", "e"]) enqueue(name, 2);
  expect(events).toEqual(["a at once", "b at once"]);
  expect(iterate()).toEqual(["c", "d"]);
  expect(iterate()).toEqual(["e"]);
  expect(iterate()).toBeUndefined();
});

test("callers are served round-robin, so a busy one delays others by one handshake per round", () => {
  const { enqueue, iterate } = world();
  for (const name of ["a", "b", "c x", "d x", "e x", "f x", "g x", "h y", "i z", "j y"])
    enqueue(name, 2);
  expect(iterate()).toEqual(["c x", "h y"]);
  expect(iterate()).toEqual(["i z", "d x"]);
  expect(iterate()).toEqual(["j y", "e x"]);
  expect(iterate()).toEqual(["f x", "g x"]);
});

test("a handshake that would fit does not overtake a waiting one", () => {
  const { enqueue, events, iterate } = world();
  enqueue("a", 2);
  enqueue("b", 1);
  enqueue("c", 2); // One step is left.
  enqueue("d", 1);
  expect(events).toEqual(["a at once", "b at once"]);
  expect(iterate()).toEqual(["c", "d"]);
});

test("each iteration gets a fresh budget, and none is scheduled while the queue is idle", () => {
  const { enqueue, events, iterate, yields } = world();
  enqueue("a", 2);
  expect(iterate()).toEqual([]);
  expect(iterate()).toBeUndefined();
  events.length = 0;
  enqueue("b", 2);
  enqueue("c", 2);
  expect(events).toEqual(["b at once", "c at once"]);
  expect(yields.count).toBe(0);
  enqueue("d", 2);
  expect(yields.count).toBe(1); // Otherwise the thread would sleep while a handshake waits.
});

test("a closed connection uses no steps", () => {
  const { enqueue, iterate } = world();
  enqueue("a", 2);
  enqueue("b", 2);
  for (const name of ["c", "d", "e", "f"]) enqueue(name, 2, false);
  enqueue("g", 2);
  enqueue("h", 2);
  expect(iterate()).toEqual(["g", "h"]);
});

test("a client's closed connections all leave the queue in one turn", () => {
  const { enqueue, iterate } = world();
  for (const name of ["a", "b", "c x", "d x", "e x"]) enqueue(name, 2);
  for (let i = 0; i < 100; i++) enqueue("evicted y", 2, false);
  enqueue("f y", 2);
  expect(iterate()).toEqual(["c x", "f y"]);
});

test("a handshake that waited longer than 2 s is rejected, and the next one starts", () => {
  const { enqueue, iterate, clock } = world();
  enqueue("a", 2);
  enqueue("b", 2);
  enqueue("c", 2);
  clock.now = 1_000;
  enqueue("d", 2);
  clock.now = 2_001;
  expect(iterate()).toEqual(["c refused", "d"]);
});

test("a handshake that cannot be rejected waits without a time limit", () => {
  const { enqueue, queue, events, iterate, clock } = world();
  enqueue("a", 2);
  enqueue("b", 2);
  const begins = (): boolean => events.push("dial") > 0;
  expect(queue.request({ caller: "", handshakeSteps: 1, beginHandshake: begins })).toBe(false);
  clock.now = 60_000;
  expect(iterate()).toEqual(["dial"]);
});
