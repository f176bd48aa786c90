// Tests that a call record has each thread's calls exactly once.

import { expect, test } from "bun:test";
import { queriedThread } from "#test/support/base/queried-thread.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ThreadRecords } from "./thread-records.ts";

const dropping = (dropped: number) => ({ groups: [], dropped, overMs: 1 });

test("a silent thread fails a read, and threads that drain during a read do not", async () => {
  const clock = new VirtualClock();
  const silent = queriedThread(clock);
  const threads = [queriedThread(clock, () => dropping(1)), silent];
  const records = new ThreadRecords({ clock, threads: () => threads });
  const failed = records.collect({ withOpen: true });
  clock.pass(2_000);
  expect((await failed).isComplete).toBe(false);
  const read = records.collect({ withOpen: true });
  silent.isDrained = true;
  records.onDrained(silent, dropping(100));
  expect(await read).toMatchObject({ isComplete: true, record: { dropped: 102 } });
});
