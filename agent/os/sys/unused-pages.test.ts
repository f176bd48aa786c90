import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { formatUnusedPages, readUnusedPages, without } from "./unused-pages.ts";

test("the list is read from the end of a file, and only from there", () => {
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-pages-`);
  const read = (text: string) => {
    writeFileSync(`${directory}/file`, text);
    return readUnusedPages(`${directory}/file`);
  };
  const line = formatUnusedPages([[4_096, 8_192]]);
  expect(read("x".repeat(100_000) + line)).toEqual([[4_096, 8_192]]);
  expect([read(`${line}code`), read("")]).toEqual([[], []]);
  rmSync(directory, { recursive: true });
});

test.each([
  ["", "10-20"],
  ["0-5 25-30", "10-20"],
  ["0-12 14-16 19-30", "12-14 16-19"],
  ["10-20", ""],
  ["0-30", ""],
])("10-20 without %p is %p", (others, rest) => {
  const ranges = (text: string) =>
    [...text.matchAll(/(\d+)-(\d+)/g)].map(([, from, to]) => [Number(from), Number(to)] as const);
  expect(without([10, 20], ranges(others))).toEqual(ranges(rest));
});
