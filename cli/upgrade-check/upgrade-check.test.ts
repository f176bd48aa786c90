import { expect, test } from "bun:test";
import { parseAgentOptions } from "#cli/options/agent-options.ts";
import type { Programs } from "#cli/options/programs.ts";
import { findObstacles } from "./upgrade-check.ts";

test("a state that cannot be read is an obstacle that an operator can confirm", async () => {
  const programs = { readStoredState: () => Promise.reject(new Error("calls is damaged")) };
  const options = parseAgentOptions(["--redirect", "none"]);
  expect(await findObstacles(options, programs as unknown as Programs)).toEqual([
    {
      problem: "the agent's recorded calls cannot be checked: calls is damaged",
      remedy: "Check this host against the changelog's upgrade steps.",
    },
  ]);
});

test("an open connection that a policy will reset is an obstacle", async () => {
  const bypasses = [{ caller: "10.0.0.2:40001", app: "10.0.0.1:5432" }];
  const programs = { readStoredState: async () => ({ snapshot: undefined, calls: [], bypasses }) };
  const options = parseAgentOptions(["--redirect", "none"]);
  expect(await findObstacles(options, programs as unknown as Programs)).toMatchObject([
    { problem: expect.stringContaining("will be reset: 10.0.0.2:40001 -> 10.0.0.1:5432") },
  ]);
});
