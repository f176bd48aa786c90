// Tests when the absence of a call record fails a replay.
import { expect, test } from "bun:test";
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
