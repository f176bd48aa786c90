import { expect, test } from "bun:test";
import { VirtualClock } from "../../test/support/base/virtual-clock.ts";
import { type CallKnown, ForgottenCalls } from "./container-conntrack.ts";
import { Loop } from "./loop/loop.ts";

const PORT = 15_007;
const from = { address: "198.18.0.2", port: 40_000 };
const to = { address: "198.18.9.9", port: 80 };

/** What becomes of one packet of a container; `hear`: a thread's answer, of two. */
function ask() {
  const clock = new VirtualClock();
  const loop = Object.assign(new Loop({ usesUring: false }), { wheel: clock }) as unknown as Loop;
  const asked: number[] = [];
  const calls = new ForgottenCalls(loop, PORT, {
    onSent: () => {},
    ask: (turn) => void asked.push(turn),
  });
  const told: boolean[] = [];
  calls.take({ from, to }, (mayBeOurs) => told.push(mayBeOurs));
  const [turn = 0] = asked;
  return { clock, told, hear: (known: CallKnown) => calls.heard(turn, known, 2) };
}

test("a container's packet is dropped as soon as one thread has its connection, or another from that port", () => {
  for (const known of ["ours", "another"] as const) {
    const { told, hear } = ask();
    hear("none");
    expect(told).toEqual([]);
    hear(known);
    expect(told).toEqual([true]);
  }
});

test("a container's packet goes on only when all threads have said that it is not theirs", () => {
  const { told, hear } = ask();
  hear("none");
  hear("none");
  expect(told).toEqual([false]);
});

test("a thread that is too busy to answer lets no container's packet past the agent", () => {
  const { clock, told, hear } = ask();
  hear("none");
  clock.pass(1_000);
  expect(told).toEqual([true]);
  hear("none");
  expect(told).toEqual([true]);
});
