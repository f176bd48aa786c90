// Watches Bun's collector, so it stands apart from memory.test.ts, which also runs under Deno.
import { expect, spyOn, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { collectOnGrowth } from "./memory.ts";

test("a process that has grown collects once, unless its heap is too large for a short pause", () => {
  const usage = process.memoryUsage();
  const timers = new VirtualClock();
  const memoryUsage = Object.assign(() => usage, { rss: () => usage.rss });
  const original = process.memoryUsage;
  using gc = spyOn(Bun, "gc").mockReturnValue();
  const collectionsAt = (rssMiB: number, heapMiB: number): number => {
    Object.assign(usage, { rss: rssMiB << 20, heapUsed: heapMiB << 20 });
    gc.mockClear();
    timers.pass(10_000);
    return gc.mock.calls.length;
  };
  process.memoryUsage = memoryUsage;
  usage.rss = 100 << 20;
  const task = collectOnGrowth({ timers, log: SILENT_LOG });
  try {
    expect([collectionsAt(148, 50), collectionsAt(149, 50)]).toEqual([0, 1]);
    expect([collectionsAt(400, 191), collectionsAt(500, 191)]).toEqual([1, 0]);
    expect([collectionsAt(800, 192), collectionsAt(800, 100)]).toEqual([0, 0]);
    expect([collectionsAt(200, 100), collectionsAt(251, 100)]).toEqual([0, 1]);
  } finally {
    task.stop();
    process.memoryUsage = original;
  }
});
