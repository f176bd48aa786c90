// Tests when an agent reports the problems of its tasks.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TaskProblems } from "./task-problems.ts";

test("only a task's lasting problem is reported, then repeated, and withdrawn with the task", () => {
  const timers = new VirtualClock();
  const sent: unknown[] = [];
  let texts: string[] = [];
  const problems = new TaskProblems({
    log: SILENT_LOG,
    timers,
    read: () => texts,
    send: (report) => sent.push(report.problems),
  });
  const sentWithin = (seconds: number, ...names: string[]) => {
    texts = names.map((name) => `workload shop/${name}: no cgroup`);
    for (let i = 0; i < seconds; i++) timers.pass(1_000);
    return sent.splice(0);
  };
  problems.activated({
    workloads: [
      { namespace: "shop", name: "api", task: {} },
      { namespace: "shop", name: "db" },
    ],
  });
  expect([sentWithin(9, "api"), sentWithin(20, "db"), sentWithin(9, "api")]).toEqual([[], [], []]);
  const report = [{ workload: "shop/api", reason: "no cgroup" }];
  expect(sentWithin(11, "api")).toEqual([report, report]);
  problems.activated({ workloads: [] });
  expect(sentWithin(30)).toEqual([[]]);
});
