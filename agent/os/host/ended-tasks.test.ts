// test/e2e/platforms/nomad.test.ts has a task with a cgroup.
import { expect, test } from "bun:test";
import type { TaskHost } from "#agent/contracts/hosts/task-host.ts";
import { EndedTasks } from "./ended-tasks.ts";

const idOf = (letter: string): string => `${letter.repeat(8)}-7714-181a-9f7c-6558b33c0798`;
const openByTask = { [idOf("a")]: [[1, 3]], [idOf("b")]: [[3, 4]] };
const HOST = { cgroupRoots: [], ports: { openByTask } } as unknown as TaskHost;

test("a task's own ports close once its container is known to have ended, until it runs again", () => {
  const tasks = new EndedTasks();
  const running = [`app-${idOf("a")}`];
  const reports = [[], running, undefined, [], running];
  expect(reports.map((names) => tasks.portsOf(HOST, names).join())).toEqual([
    "",
    "",
    "",
    "1,2",
    "",
  ]);
});
