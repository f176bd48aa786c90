// Tests the order of TLS handshakes, and their number per iteration of the loop.
import { expect, test } from "bun:test";
import { Scheduler } from "#agent/base/scheduler.ts";
import { requestHandshake, unverifiedGroup } from "./handshakes.ts";

function world() {
  const clock = { now: 0 };
  const nowMs = () => clock.now;
  const scheduler = new Scheduler({
    nowMs,
    onWaiting() {},
    onBug: (error) => expect(error).fail(),
  });
  const yields = { count: 0 };
  const loop = { scheduler, nowMs, yieldSoon: () => void yields.count++ };
  const events: string[] = [];
  return {
    clock,
    yields,
    events,
    /** The client's network follows the first word of `name`. */
    request(name: string, { isOpen = true, mayRefuse = true } = {}): void {
      const waiter = {
        group: unverifiedGroup(loop, name.split(" ")[1] ?? ""),
        beginHandshake: () => isOpen && events.push(name) > 0,
        ...(mayRefuse && { refuseHandshake: () => void events.push(`${name} refused`) }),
      };
      if (requestHandshake(loop, waiter)) events.push(`${name} at once`);
    },
    /** Returns the events of each iteration, until no handshake waits. */
    iterations(): string[] {
      const all: string[] = [];
      while (scheduler.waiting > 0) {
        events.length = 0;
        scheduler.startSlice();
        scheduler.run();
        all.push(events.join());
      }
      return all;
    },
  };
}

test("one handshake starts in each iteration, in arrival order, and the runtime runs after each", () => {
  const { request, events, iterations, yields } = world();
  for (const name of ["a", "b", "c"]) request(name);
  expect(events).toEqual(["a at once"]);
  expect([iterations(), yields.count]).toEqual([["b", "c"], 3]);
});

test("a client with many handshakes delays the others by one per round", () => {
  const { request, iterations } = world();
  for (const name of ["a", "c x", "d x", "e x", "f x", "h y", "i z", "j y"]) request(name);
  expect(iterations()).toEqual(["c x", "h y", "i z", "d x", "j y", "e x", "f x"]);
});

test("a client's closed connections all leave the queue in one iteration", () => {
  const { request, iterations } = world();
  request("a");
  for (let i = 0; i < 100; i++) request("evicted y", { isOpen: false });
  request("f y");
  expect(iterations()).toEqual(["f y"]);
});

test("a handshake that waited longer than 2 s is rejected, and the next one starts", () => {
  const { request, iterations, clock } = world();
  for (const name of ["a", "c"]) request(name);
  clock.now = 1_000;
  request("d");
  clock.now = 2_001;
  expect(iterations()).toEqual(["c refused,d"]);
});

test("a handshake that cannot be rejected waits without a time limit", () => {
  const { request, iterations, clock } = world();
  request("a");
  request("dial", { mayRefuse: false });
  clock.now = 60_000;
  expect(iterations()).toEqual(["dial"]);
});
