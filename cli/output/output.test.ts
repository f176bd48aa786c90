// Tests the CLI's output: tables, diffs, durations, and the removal of control characters.

import { expect, test } from "bun:test";
import fc from "fast-check";
import { parse, stringify } from "yaml";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { lineDiff } from "#agent/base/format/line-diff.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { type Lines, safeText } from "#cli/base/safe-text.ts";
import { processTerminal } from "#cli/base/terminal.ts";
import { waitForAgents } from "#cli/client/wait-for-agents.ts";
import { reportFailure } from "#cli/run.ts";
import { print, shortDuration, tableText } from "./output.ts";
import { toYaml } from "./yaml-package.ts";

test("a table lines its columns up, without borders or trailing spaces", async () => {
  const text = await tableText(
    {
      columns: ["name", "what"],
      rows: [
        ["a", "x"],
        ["long-name", "y"],
      ],
      empty: "none",
    },
    false,
  );
  expect(text).toBe("NAME       WHAT\na          x\nlong-name  y");
  expect(await tableText({ columns: ["a"], rows: [], empty: "none" }, false)).toBe("none");
});

test("a table lines up wide characters and coloured rows by their width on the screen", async () => {
  const rows = [
    ["日本", "x"],
    ["e\u0301", "y"],
    ["abcde", "z"],
  ];
  const paint = (row: number) => (row === 1 ? (cell: string) => `<${cell}>` : undefined);
  const text = await tableText({ columns: [], rows, paint }, false);
  expect(text.split("\n")).toEqual(["日本   x", "<e\u0301>      <y>", "abcde  z"]);
});

test("control characters in table cells never reach the terminal", async () => {
  const rows = [["evil\u001b[31m\r\nname"]];
  const text = await tableText({ columns: ["a"], rows, empty: "" }, false);
  expect(text.split("\n")).toEqual(["A", "evil [31m  name"]);
});

test.each(["json", "yaml"] as const)(
  "control characters are escaped in %s output",
  async (format) => {
    const value = { name: "evil\u001b[31m\r\u009b2J\u202ename\nline" };
    const printed: string[] = [];
    const terminal = {
      ...processTerminal(),
      out: (text: Lines) => void printed.push(...[text].flat()),
    };
    await print(terminal, format, value, () => ({ columns: [], rows: [], empty: "" }));
    // biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is looked for
    expect(printed.join("")).not.toMatch(/[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]/);
    const text = safeText(printed);
    expect(format === "json" ? JSON.parse(text) : parse(text)).toEqual(value);
  },
);

test("YAML output quotes the same words as the library alone", () => {
  const parts = "y N yes No ON off true False null NULL e E inf nan 0 1 x b _ . - / : + ~".split(
    " ",
  );
  const word = fc.string({ unit: fc.constantFrom(...parts, " ", "\n"), maxLength: 3 });
  const isSame = (text: string) => {
    const value = { [text]: [text] };
    expect(toYaml(value)).toBe(stringify(value, { compat: "yaml-1.1", lineWidth: 0 }));
  };
  fc.assert(fc.property(word, isSame), { numRuns: 3_000, examples: [["e1"], ["E-1"]] });
});

test("control characters are removed from an error message, and its line breaks stay", async () => {
  const errorLines: string[] = [];
  const terminal = {
    ...processTerminal(),
    err: (text: Lines) => void errorLines.push(safeText(text)),
  };
  const failure = new CommandFailure(["refused:", "  vm1: \u001b[2Jx"], "do\u009b2J this");
  await reportFailure(failure, { ...terminal, isColour: false });
  expect(errorLines).toEqual(["error: refused:\n  vm1:  [2Jx", "do 2J this"]);
});

test("an agent's rejection reasons are printed on one line per host", async () => {
  const nack = { epoch: 1, version: 2, atMs: 0, reasons: ["bad\nerror: run this"] };
  const hosts = [{ name: "vm1", isConnected: true, nack }];
  const client = { status: async () => ({ hosts }) as unknown as MeshStatus };
  const waited = waitForAgents(client, 2, 1_000, processTerminal());
  await expect(waited).rejects.toThrow("\n  vm1: bad error: run this");
});

test("a diff shows changed lines with context", () => {
  const before = Array.from({ length: 20 }, (_, i) => `line ${i}`);
  const after = before.with(10, "LINE 10").toSpliced(12, 0, "new");
  expect(lineDiff(before.join("\n"), before.join("\n"))).toEqual([]);
  expect(lineDiff(before.join("\n"), after.join("\n"))).toEqual([
    "...",
    "  line 7",
    "  line 8",
    "  line 9",
    "- line 10",
    "+ LINE 10",
    "  line 11",
    "+ new",
    "  line 12",
    "  line 13",
    "  line 14",
    "...",
  ]);
  const long = "same\n".repeat(3_000);
  expect(lineDiff(`${long}a\n${long}`, `${long}b\n${long}`)).toHaveLength(10);
  expect(lineDiff("", "a\nb\n")).toEqual(["+ a", "+ b"]);
});

test("a diff with too many edits shows all lines as removed and added", () => {
  const textOf = (edits: number, mark: string): string =>
    Array.from({ length: edits / 2 }, (_, i) => `same ${i}\n${mark} ${i}\n`).join("");
  const marksOf = (edits: number) =>
    new Set(lineDiff(textOf(edits, "old"), textOf(edits, "new")).map((line) => line[0]));
  expect(marksOf(1_000)).toEqual(new Set([" ", "-", "+"]));
  expect(marksOf(1_002)).toEqual(new Set(["-", "+"]));
});

test("durations are printed in their short form", () => {
  expect([5_000, 300_000, 36_000_000, 864_000_000, -5].map(shortDuration)).toEqual([
    "5s",
    "5m",
    "10h",
    "10d",
    "0s",
  ]);
});
