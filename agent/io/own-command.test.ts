import { expect, test } from "bun:test";
import { programForm, SCRIPT_ROOT } from "./own-command.ts";

test.each([
  ["file:///src/agent/io/own-command.ts", "sources"],
  [`${SCRIPT_ROOT}main-0a.js`, "script"],
  ["file:///$bunfs/root/main-0a.js", "executable"],
  ["file:///tmp/deno-compile-meshctl/main-0a.js", "executable"],
] as const)("a module at %s belongs to the %s", (url, form) => {
  expect(programForm(url)).toBe(form);
});
