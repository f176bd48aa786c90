// Tests when the absence of a call record fails a replay.
import { expect, test } from "bun:test";
import { err, ok } from "#agent/base/result.ts";
import { type ReplayDeps, ReplayRun } from "./replay-run.ts";

test.each([true, false])(
  "an absent host fails a replay only if a server is silent: %p",
  async (isSilent) => {
    const run = new ReplayRun({ roles: [] }, {
      clock: { nowMs: () => 0 },
      hub: { sessionOf: () => undefined },
      others: {
        withinQuota: (work: () => unknown) => work(),
        query: async () => ({ shares: [], missing: isSilent ? ["a server did not respond"] : [] }),
      },
    } as unknown as ReplayDeps);
    await run.eachHost(["vm1"], () => Promise.resolve());
    expect(run.hasFailed).toBe(isSilent);
  },
);

test.each([
  [1, false],
  [2, true],
])("after %d failed queries of a host, the replay has failed: %p", async (count, hasFailed) => {
  let queries = 0;
  const query = async () =>
    ++queries <= count ? err("timeout") : ok({ groups: [], dropped: 0, overMs: 0 });
  const run = new ReplayRun({ roles: [] }, {
    clock: { nowMs: () => 0 },
    hub: { sessionOf: () => ({ query }), currentNumberOf: () => undefined },
  } as unknown as ReplayDeps);
  await run.eachHost(["vm1"], () => Promise.resolve());
  expect([run.hasFailed, queries]).toEqual([hasFailed, 2]);
});
