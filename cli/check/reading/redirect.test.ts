import { expect, test } from "bun:test";
import { readSettledRedirect } from "./redirect.ts";

async function read(agent: Parameters<typeof readSettledRedirect>[1], settledAtMs: number) {
  let nowMs = 0;
  const sleep = async (ms: number): Promise<void> => {
    nowMs += ms;
  };
  const { is } = await readSettledRedirect(
    async () => (nowMs < settledAtMs ? { is: "differences", lines: [] } : { is: "done", text: "" }),
    agent,
    { nowMs: () => nowMs, sleep },
  );
  return is;
}

test("a version that a busy agent applies for seconds is no difference, but a lasting one is", async () => {
  for (const isApplied of [true, false])
    expect(await read({ isApplied, problem: undefined }, 4_000)).toBe("done");
  expect(await read({ isApplied: true, problem: undefined }, 60_000)).toBe("differences");
});

test("a difference is reported at once if no agent maintains the rules", async () => {
  const failed = { isApplied: true, hasFailed: true, problem: "nft failed" } as const;
  for (const agent of [undefined, failed, { isApplied: false, problem: "removed" }])
    expect(await read(agent, 1)).toBe("differences");
});
