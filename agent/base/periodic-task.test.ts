// Tests that a PeriodicTask survives failures, never overlaps, and never hangs a shutdown.
import { expect, test } from "bun:test";
import { setImmediate } from "node:timers/promises";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { assert } from "./assert.ts";
import { SILENT_LOG } from "./log.ts";
import { CLOSE_WITHIN_MS, PeriodicTask } from "./periodic-task.ts";

function setUp(
  config: ConstructorParameters<typeof PeriodicTask>[0],
  work: (run: number) => unknown,
) {
  const timers = new VirtualClock();
  const startMs = timers.nowMs();
  const runs: number[] = [];
  const lines: string[] = [];
  const write = (line: string) => void lines.push(line);
  const log = { ...SILENT_LOG, error: write, warn: write };
  const task = new PeriodicTask(config, { timers, log }, () =>
    work(runs.push(timers.nowMs() - startMs)),
  );
  const pass = async (ms: number) => {
    for (let left = ms; left > 0; left -= 500) {
      await setImmediate();
      timers.pass(500);
    }
    await setImmediate();
  };
  return { task, runs, lines, pass };
}
const fail = (): never => {
  throw new Error("broken");
};

test.each([
  ["throws", fail],
  ["rejects", async () => fail()],
])("a task that %s keeps its interval, and logs the cause once", async (_, work) => {
  const { task, runs, lines, pass } = setUp({ everyMs: 500 }, work);
  task.start();
  await pass(1_500);
  expect(runs).toEqual([500, 1_000, 1_500]);
  expect(lines).toEqual(["internal error in a periodic task; retrying"]);
});

test("a task without an interval backs off and warns until it succeeds, and then rests", async () => {
  const { task, runs, pass } = setUp(
    { warning: { message: "no disk" } },
    (run) => run < 4 && fail(),
  );
  await task.request();
  expect(task.warning).toEqual({ message: "no disk: broken" });
  await pass(20_000);
  expect(runs).toEqual([0, 1_000, 3_000, 7_000]);
  expect(task.warning).toBeUndefined();
});

test("a failed assertion is an internal error, and not the task's expected failure", async () => {
  const { task, lines } = setUp({ warning: { message: "no disk" } }, () => assert(false, "claim"));
  await task.request();
  expect(lines).toEqual(["internal error in a periodic task; retrying"]);
});

test("requests, timers and restarts during a run cause one more run after it", async () => {
  const first = Promise.withResolvers<void>();
  const { task, runs, pass } = setUp({ everyMs: 1_000 }, (run): unknown => {
    if (run === 1) void task.request();
    return first.promise;
  });
  task.start();
  await pass(1_000);
  task.stop();
  task.start().schedule(500);
  await pass(2_000);
  first.resolve();
  await pass(1_000);
  expect(runs).toEqual([1_000, 3_000, 4_000]);
});

test("close() waits a bounded time for a run that hangs, and nothing runs afterwards", async () => {
  const hung = Promise.withResolvers<void>();
  const { task, runs, pass } = setUp({ everyMs: 500 }, () => hung.promise);
  task.start();
  await pass(500);
  void task.request();
  const closed = task.close();
  await pass(CLOSE_WITHIN_MS - 500);
  expect(Bun.peek.status(closed)).toBe("pending");
  await pass(500);
  await closed;
  hung.resolve();
  await pass(2_000);
  expect(runs).toEqual([500]);
});
