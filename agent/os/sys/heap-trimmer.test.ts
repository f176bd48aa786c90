// Tests when a data thread collects garbage and discards its compiled code.
import { expect, test } from "bun:test";
import { HeapTrimmer } from "./heap-trimmer.ts";

const TRIM = ["buffers", "shrink", "collect", "pages", "ended"];

function world() {
  let nowMs = 0;
  const loop = { events: 0, nowMs: () => nowMs };
  const done: string[] = [];
  const load = { isBacklogged: false, youngCollections: 0 };
  const trimmer = new HeapTrimmer({
    loop,
    releaseBuffers: () => done.push("buffers"),
    collectGarbage: () => done.push("collect"),
    collectYoungGarbage: () => load.youngCollections++,
    shrinkHeap: () => done.push("shrink"),
    releaseFreePages: () => done.push("pages"),
    onLoadEnded: () => done.push("ended"),
    isBacklogged: () => load.isBacklogged,
  });
  const run = (seconds: number, eventsPerSecond: number): string[] => {
    for (let second = 0; second < seconds; second++) {
      nowMs += 1_000;
      loop.events += eventsPerSecond;
      trimmer.poll();
    }
    return done.splice(0);
  };
  const idle = (): string[] => {
    trimmer.onIdle();
    return done.splice(0);
  };
  return { load, trimmer, run, idle };
}

test("an idle thread collects and releases pages only after 2,000 events or a new snapshot", () => {
  const { trimmer, run, idle } = world();
  run(1, 1_999);
  expect(idle()).toEqual(["buffers"]);
  run(1, 1);
  expect(idle()).toEqual(["buffers", "collect", "pages"]);
  expect(idle()).toEqual(["buffers"]);
  trimmer.noteGarbage();
  expect(idle()).toEqual(["buffers", "collect", "pages"]);
});

test("a thread that is never idle collects every two minutes, and one with little to do never", () => {
  expect(world().run(3_600, 100_000)).toEqual(Array(30).fill("collect"));
  expect(world().run(3_600, 2)).toEqual([]);
});

test.each([0, 5])("a thread is trimmed once after a load, at %d events a second", (rate) => {
  const { run } = world();
  run(10, 5_000);
  expect(run(28, rate)).toEqual([]);
  expect(run(4, rate)).toEqual(TRIM);
  expect(run(3_600, rate)).not.toContain("shrink");
});

test("moderate traffic neither starts nor ends a load", () => {
  const { run } = world();
  expect([...run(600, 400), ...run(600, 0)]).not.toContain("shrink");
  expect([...run(10, 5_000), ...run(600, 20)]).not.toContain("shrink");
});

test("a thread does not block for its pages if the load has returned", () => {
  const { run } = world();
  run(10, 5_000);
  expect(run(30, 0)).toContain("shrink");
  expect(run(60, 5_000)).toEqual([]);
});

test.each([50, 280])(
  "bursts with pauses of %d s lose their code only after the first and the last",
  (pause) => {
    const { run } = world();
    const burst = () => [...run(10, 5_000), ...run(pause, 0)];
    expect(burst()).toEqual(TRIM);
    expect(Array.from({ length: 20 }, burst).flat()).not.toContain("shrink");
    expect(run(300, 0)).toContain("shrink");
    expect(burst()).toEqual(TRIM);
  },
);

test("a busy thread releases its free pages only under a backlog", () => {
  const { run, load } = world();
  expect(run(4, 5_000)).toEqual([]);
  load.isBacklogged = true;
  expect(run(4, 5_000)).toEqual(["pages", "pages"]);
});

test.each([
  [0, 0],
  [100, 10],
  [5_000, 0],
])("at %d events a second, a thread collects young objects %d times in 100 s", (rate, count) => {
  const { load, run } = world();
  run(100, rate);
  expect(load.youngCollections).toBe(count);
});
