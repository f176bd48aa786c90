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
