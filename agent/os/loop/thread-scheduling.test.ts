// Tests switching a thread between SCHED_OTHER and SCHED_BATCH.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { mapArena } from "#agent/os/sys/ffi.ts";
import { openLibc, SCHED_BATCH, SCHED_OTHER } from "#agent/os/sys/libc.ts";
import { threadScheduling } from "./thread-scheduling.ts";

/** Reads the scheduling policy: field 41 of stat in proc(5), counted from after the name. */
const classNow = (): number => {
  const stat = readFileSync("/proc/thread-self/stat", "latin1");
  return Number(stat.slice(stat.lastIndexOf(")") + 2).split(" ")[38]);
};

test("a thread switches to SCHED_BATCH and back, and its run queue waits are counted", () => {
  const scheduling = threadScheduling(openLibc(), mapArena(4_096).base);
  scheduling.setBatch(false); // The tests may have started under any policy.
  expect(classNow()).toBe(SCHED_OTHER);
  expect(scheduling.setBatch(true)).toBe(true);
  expect(classNow()).toBe(SCHED_BATCH);
  expect(scheduling.setBatch(false)).toBe(true);
  expect(classNow()).toBe(SCHED_OTHER);
  const waits = scheduling.waits();
  expect(waits?.times).toBeGreaterThan(0);
  expect(waits?.ms).toBeGreaterThanOrEqual(0);
});
