// Tests that a call record has each thread's calls exactly once.

import { expect, test } from "bun:test";
import { queriedThread } from "#test/support/base/queried-thread.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ThreadRecords } from "./thread-records.ts";

const dropping = (dropped: number) => ({ groups: [], dropped, overMs: 1 });

test("a silent thread fails a read, and threads that drain during a read count once", async () => {
  const clock = new VirtualClock();
  const draining = [queriedThread(clock), queriedThread(clock, () => dropping(10))];
  const threads = [queriedThread(clock, () => dropping(1)), ...draining];
  const records = new ThreadRecords({ clock, threads: () => threads });
  const failed = records.read();
  clock.pass(2_000);
  expect((await failed).ok).toBe(false);
  const read = records.read();
  for (const thread of draining) {
    thread.isDrained = true;
    records.onDrained(thread, dropping(100));
  }
  expect(await read).toMatchObject({ value: { dropped: 201 } });
});
