// Checks that the command reference matches the commands.
import { expect, test } from "bun:test";
import { commandDocs } from "./command-docs.ts";
import { textOf } from "./pages.ts";

test("docs/reference/meshctl.md is up to date; `npm run docs` writes it", () => {
  expect(textOf("docs/reference/meshctl.md")).toBe(commandDocs());
});
