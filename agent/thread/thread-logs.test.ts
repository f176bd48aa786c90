// Tests rate limiting of a data thread's debug log.
import { expect, test } from "bun:test";
import type { FromThread } from "#agent/control/supervisor/thread-messages.ts";
import { SeriesTable } from "#agent/observe/metrics/series.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ThreadLogs } from "./thread-logs.ts";

test("after a burst of 100, a thread writes a debug message 20 times a second and counts the rest", () => {
  const clock = new VirtualClock();
  const sent: FromThread[] = [];
  const { log } = new ThreadLogs("off", {
    loop: clock as unknown as Loop,
    metrics: new SeriesTable({ cells: 1 }, () => {}),
    send: (message) => sent.push(message),
    fail() {},
  });
  const line = (message: string, suppressed?: number): FromThread => ({
    type: "log",
    level: "debug",
    message,
    fields: { from: "a", suppressed },
  });
  const write = (message: string): void => log.debug(message, { from: "a" });
  for (let i = 0; i < 100; i++) write("busy");
  expect(sent.splice(0)).toEqual(Array(100).fill(line("busy")));
  for (let i = 0; i < 100; i++) {
    clock.pass(10);
    write("busy");
  }
  expect(sent.splice(0)).toEqual(Array(20).fill(line("busy", 4)));
  for (const message of ["busy", "rare"]) write(message);
  clock.pass(1_000);
  for (const message of ["busy", "busy"]) write(message);
  expect(sent).toEqual([line("rare"), line("busy", 1), line("busy")]);
});
