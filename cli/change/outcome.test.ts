// Tests the JSON result of adoptions and canary upgrades.

import { expect, test } from "bun:test";
import { CommandFailure } from "#cli/base/failure.ts";
import { type Lines, safeText } from "#cli/base/safe-text.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { printOutcome } from "./outcome.ts";

test.each([
  [0, { phase: "promoted", steps: [] }],
  [3, { phase: "rolled_back", notes: ["harm"] }],
  [1, undefined],
])("with exit code %d, standard output holds only the result", async (code, result) => {
  let printed: unknown;
  const out = (text: Lines) => {
    printed = JSON.parse(safeText(text));
  };
  const terminal = { out, err() {} } as unknown as Terminal;
  const exitCode = await printOutcome(terminal, { output: "json" }, async (progress) => {
    progress.out("running");
    if (code !== 0) throw new CommandFailure("harm", undefined, code);
    return { steps: [] };
  }).then(
    () => 0,
    (error) => error.exitCode,
  );
  expect([exitCode, printed]).toEqual([code, result]);
});
