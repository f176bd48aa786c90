// Tests sd_notify messages: readiness, status and the watchdog.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { SystemdStatus } from "./systemd-status.ts";

function start(watchdogMs: number | undefined) {
  const clock = new VirtualClock();
  const sent: string[] = [];
  const threads = { polls: 0, areResponsive: true, ping: () => void threads.polls++ };
  const notify = (assignments: readonly string[]): void => void sent.push(assignments.join(" "));
  const systemd = new SystemdStatus(
    { watchdogMs },
    { log: SILENT_LOG, notify, timers: clock, threads },
  );
  return { clock, sent, threads, systemd };
}

test("the watchdog is notified four times per period while all data threads respond", () => {
  const { clock, sent, threads, systemd } = start(4_000);
  systemd.ready();
  clock.pass(3_500);
  expect(sent).toEqual(["READY=1", ...Array.from({ length: 4 }, () => "WATCHDOG=1")]);
  expect(threads.polls).toBe(4);
});

test("watchdog notifications stop while a thread is unresponsive, and resume with it", () => {
  const { clock, sent, threads, systemd } = start(4_000);
  systemd.ready();
  threads.areResponsive = false;
  sent.length = 0;
  clock.pass(10_000);
  expect(sent).toEqual([]);
  threads.areResponsive = true;
  clock.pass(1_000);
  expect(sent).toEqual(["WATCHDOG=1"]);
});

test("threads are not polled without a watchdog, and nothing is sent after the end", () => {
  const without = start(undefined);
  without.systemd.ready();
  without.clock.pass(60_000);
  expect(without.sent).toEqual(["READY=1"]);
  expect(without.threads.polls).toBe(0);
  const ended = start(1_000);
  ended.systemd.ready();
  ended.systemd.end();
  ended.sent.length = 0;
  ended.clock.pass(5_000);
  expect(ended.sent).toEqual([]);
});

test("a status is one line and is sent once, and stopping extends the timeout", () => {
  const { sent, systemd } = start(undefined);
  systemd.status("version 7\n2 workloads");
  systemd.status("version 7\n2 workloads");
  systemd.stopping(11_000);
  expect(sent).toEqual(["STATUS=version 7 2 workloads", "STOPPING=1 EXTEND_TIMEOUT_USEC=11000000"]);
});
