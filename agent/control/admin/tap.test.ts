// Tests that operators share the limited number of taps fairly.

import { expect, test } from "bun:test";
import { TAPS_MAX } from "#agent/api/session/taps.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { queriedThread } from "#test/support/base/queried-thread.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TapHandler } from "./tap.ts";

test("an operator that holds all taps yields to others, down to an equal share", async () => {
  const clock = new VirtualClock();
  const calls = { earlier: [], lines: [], skipped: 0, isLogged: false };
  const handler: TapHandler = new TapHandler({
    clock,
    log: SILENT_LOG,
    unseenConnections: () => 0,
    threads: { all: [queriedThread(clock, () => calls)] },
  });
  const fixed = { kind: "tap", direction: "inbound", filter: {}, workloads: [] };
  /** Polls more taps than the limit allows, and returns how many were served. */
  const served = async (holder: string): Promise<number> => {
    let count = 0;
    for (let i = 0; i <= TAPS_MAX; i++) {
      const tap = { ...fixed, id: `${holder}${i}`, holder, rate: 1, tail: 0, charsMax: 1 };
      if ((await handler.read(tap)).ok) count++;
    }
    return count;
  };
  const counts = [];
  for (const holder of ["ann", "bob", "ann", "cy", "ann", "bob"]) counts.push(await served(holder));
  expect(counts).toEqual([8, 4, 4, 2, 3, 3]);
});
