// Tests when garbage is collected and memory is returned to the kernel.
import { describe, expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { RUNTIME_OPTIONS } from "#agent/os/process/runtime-options.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { collectGarbage, MemoryTrimmer, releaseChunk, shrinkHeap } from "./memory.ts";

function world() {
  const timers = new VirtualClock();
  const done: string[] = [];
  const young: number[] = [];
  const trimmer = new MemoryTrimmer({
    log: SILENT_LOG,
    timers,
    shrinkHeap: () => done.push("shrink"),
    collectGarbage: () => done.push("collect"),
    collectYoungGarbage: () => young.push(timers.nowMs()),
  });
  return { timers, trimmer, young, take: () => done.splice(0) };
}

test("after the last change the heap is shrunk, and then collected", () => {
  const w = world();
  w.trimmer.soon();
  w.timers.pass(3_000);
  w.trimmer.soon();
  w.timers.pass(4_000);
  expect(w.take()).toEqual([]);
  w.timers.pass(1_000);
  expect(w.take()).toEqual(["shrink"]);
  w.timers.pass(60_000);
  expect(w.take()).toEqual(["collect"]);
});

test("a large first version is followed by two trims", () => {
  const w = world();
  w.trimmer.twice();
  w.timers.pass(600_000);
  expect(w.take()).toEqual(["shrink", "collect", "shrink", "collect"]);
});

test("a version every ten seconds causes a trim only every two minutes, and one after the last", () => {
  const w = world();
  const shrinks = (): number => w.take().filter((one) => one === "shrink").length;
  for (let seconds = 0; seconds < 300; seconds += 10) {
    w.trimmer.afterVersion();
    w.timers.pass(10_000);
  }
  expect(shrinks()).toBe(3);
  w.timers.pass(600_000);
  expect(shrinks()).toBe(1);
});

/**
 * Makes 64 unreachable objects, calls `collect`, and returns how many of them were finalized. It
 * waits up to 5 s for half of them, because finalizers run when the thread is idle.
 */
async function finalizedAfter(collect: () => void): Promise<number> {
  let finalized = 0;
  const registry = new FinalizationRegistry(() => finalized++);
  const makeGarbage = (): void => {
    for (let i = 0; i < 64; i++) registry.register({ i }, i);
  };
  makeGarbage();
  collect();
  for (let i = 0; i < 100 && finalized <= 30; i++)
    await new Promise((resolve) => setTimeout(resolve, 50));
  makeGarbage(); // keeps the registry alive, and shows that the heap is still usable
  return finalized;
}

test("shrinking the heap collects garbage and leaves it usable", async () => {
  expect(await finalizedAfter(shrinkHeap)).toBeGreaterThan(30);
});

test("a full collection frees garbage", async () => {
  expect(await finalizedAfter(collectGarbage)).toBeGreaterThan(30);
});

describe("a chunk allocated for one event", () => {
  test("is freed at once if it is large, as a Uint8Array or a Buffer", () => {
    const chunks = [new Uint8Array(32_768), Buffer.allocUnsafeSlow(500_000)];
    for (const chunk of chunks) releaseChunk(chunk);
    expect(chunks.map(({ length }) => length)).toEqual([0, 0]);
  });

  test("is left to the garbage collector if it is small or part of a shared buffer", () => {
    const whole = new Uint8Array(100_000).fill(7);
    const chunks = [new Uint8Array(32_767), whole.subarray(10, 50_010)];
    for (const chunk of chunks) releaseChunk(chunk);
    expect(chunks.map(({ length }) => length)).toEqual([32_767, 50_000]);
    expect(whole[60_000]).toBe(7);
  });
});

/** Keeps every eighth of 6,000 buffers, and prints how many MiB a sleep in the runtime returns. */
const FRAGMENTING_SCRIPT = `
import { collectGarbage } from ${JSON.stringify(`${import.meta.dir}/memory.ts`)};
import { Loop } from ${JSON.stringify(`${import.meta.dir}/../loop/loop.ts`)};
const loop = new Loop();
await loop.start();
const buffers = Array.from({ length: 6_000 }, () => new Uint8Array(8_000).fill(1));
globalThis.kept = buffers.filter((_, index) => index % 8 === 0);
buffers.fill(undefined);
collectGarbage();
const before = process.memoryUsage.rss();
function report() {
  console.write(String((before - process.memoryUsage.rss()) >> 20));
  process.exit();
}
// Each timer starts the next, because on a busy machine fixed times would all be due at once.
function sleep(times) {
  loop.sleepInRuntime();
  if (times > 1) loop.wheel.after(100, () => sleep(times - 1));
  else loop.wheel.after(300, report);
}
loop.wheel.after(100, () => sleep(3));
`;

// Bun does not document this, so a new version may change it.
test("free pages between live allocations return to the kernel", () => {
  const env = RUNTIME_OPTIONS;
  const { stdout } = Bun.spawnSync([process.execPath, "-e", FRAGMENTING_SCRIPT], { env });
  expect(Number(stdout.toString())).toBeGreaterThan(20);
});

test("young objects are collected every 20 s, from the first trim until the stop", () => {
  const w = world();
  w.timers.pass(60_000);
  w.trimmer.soon();
  w.timers.pass(65_000);
  w.trimmer.stop();
  w.timers.pass(60_000);
  expect(w.young).toHaveLength(3);
});
