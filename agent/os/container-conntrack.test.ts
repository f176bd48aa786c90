// Tests the verdict on a container's packet that conntrack no longer knows.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ConntrackRestorer, type FlowOwnership } from "./container-conntrack.ts";
import { Loop } from "./loop/loop.ts";

const PORT = 15_007;
const from = { address: "198.18.0.2", port: 40_000 };
const to = { address: "198.18.9.9", port: 80 };

/**
 * Submits one packet of a container and records the verdict. `reply` delivers the reply of one of
 * two threads.
 */
function submit() {
  const clock = new VirtualClock();
  const loop = Object.assign(new Loop({ usesUring: false }), { wheel: clock }) as unknown as Loop;
  const requestIds: number[] = [];
  const calls = new ConntrackRestorer(loop, PORT, {
    onSent: () => {},
    queryThreads: (requestId) => void requestIds.push(requestId),
  });
  const verdicts: boolean[] = [];
  calls.check({ from, to }, (mayBeOurs) => verdicts.push(mayBeOurs));
  const [requestId = 0] = requestIds;
  return { clock, verdicts, reply: (known: FlowOwnership) => calls.onReply(requestId, known, 2) };
}

test("a container's packet is dropped as soon as one thread has its connection, or another from that port", () => {
  for (const known of ["ours", "other"] as const) {
    const { verdicts, reply } = submit();
    reply("none");
    expect(verdicts).toEqual([]);
    reply(known);
    expect(verdicts).toEqual([true]);
  }
});

test("a container's packet passes only when all threads report that it is not theirs", () => {
  const { verdicts, reply } = submit();
  reply("none");
  reply("none");
  expect(verdicts).toEqual([false]);
});

test("a container's packet is dropped if a thread does not reply in time", () => {
  const { clock, verdicts, reply } = submit();
  reply("none");
  clock.pass(1_000);
  expect(verdicts).toEqual([true]);
  reply("none");
  expect(verdicts).toEqual([true]);
});
