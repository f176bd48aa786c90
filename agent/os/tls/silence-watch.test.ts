// Tests which states of a TCP connection count as a silent peer.
import { expect, test } from "bun:test";
import type { Loop } from "#agent/os/loop/loop.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { SilenceWatch } from "./silence-watch.ts";

/** Returns the times of the reports in a minute without any acknowledgement. */
function reportsFor({ unacked = 0, retransmits = 0, probes = 0, writes = true }): number[] {
  const clock = new VirtualClock();
  const buffer = new ArrayBuffer(1 << 20);
  const arena = { words: new Int32Array(buffer), bytes: new Uint8Array(buffer) };
  const startMs = clock.nowMs();
  const libc = {
    getsockopt(_fd: number, _level: number, _name: number, at: number): number {
      arena.bytes.set([retransmits, probes], at + 2);
      arena.words[(at + 24) >> 2] = unacked;
      arena.words[(at + 56) >> 2] = clock.nowMs() - startMs;
      return 0;
    },
  };
  const loop = { arena, libc, wheel: clock, at: (at: number) => at, nowMs: () => clock.nowMs() };
  const reports: number[] = [];
  const watch = new SilenceWatch(loop as unknown as Loop, 3, () =>
    reports.push(clock.nowMs() - startMs),
  );
  if (writes) watch.onWrite();
  clock.pass(60_000);
  return reports;
}

test("a peer that only stops reading is never silent", () => {
  expect([{}, { unacked: 1 }, { probes: 1 }].flatMap(reportsFor)).toEqual([]);
});

test("a peer that acknowledges no data is reported once, after 2 s", () => {
  expect(reportsFor({ unacked: 1, retransmits: 2 })).toEqual([2_000]);
});

test("a peer without a route is reported after 2 s", () => {
  expect(reportsFor({ probes: 3 })).toEqual([2_000]);
});

test("an idle peer that replies to no probe is reported within 5 s", () => {
  expect(reportsFor({ probes: 4, writes: false })).toEqual([4_500]);
});
