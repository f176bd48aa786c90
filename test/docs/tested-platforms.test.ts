// Tests the table in docs/reference/tested-platforms.md.
import { expect, test } from "bun:test";
import { FILES, textOf } from "./pages.ts";

test("every tested platform has a version, and names test files that exist", () => {
  const [, , ...rows] = textOf("docs/reference/tested-platforms.md").match(/^\|.*/gm) ?? [];
  expect(rows.length).toBeGreaterThan(20);
  const isTest = (path: string): boolean => path.endsWith(".test.ts") && FILES.includes(path);
  const invalid = rows.filter((row) => {
    const [, , version = "", tests = ""] = row.split("|");
    return !/\d/.test(version) || !tests.replace(/[` ]/g, "").split(",").every(isTest);
  });
  expect(invalid).toEqual([]);
});
