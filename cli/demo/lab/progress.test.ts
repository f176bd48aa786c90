// Tests the demo's progress output.
import { expect, test } from "bun:test";
import type { WriteStream } from "node:tty";
import { Progress } from "./progress.ts";

test("without a terminal, a step that repeats is written once", () => {
  const written: string[] = [];
  const out = { isTTY: false, write: (text: string) => written.push(text) };
  const progress = new Progress(out as unknown as WriteStream);
  for (const text of ["0 of 3", "0 of 3", "1 of 3", "1 of 3", "0 of 3"]) progress.step(text);
  expect(written).toEqual(["... 0 of 3\n", "... 1 of 3\n", "... 0 of 3\n"]);
});
