import { expect, test } from "bun:test";
import { FILES, textOf } from "./pages.ts";

test("every security guarantee quotes a test that exists", () => {
  const rows = textOf("docs/reference/security-guarantees.md")
    .split("\n")
    .filter((line) => line.startsWith("|") && !/^\| (Actor|---) \|/.test(line));
  expect(rows.length).toBeGreaterThan(10);
  const missing = rows.filter((row) => {
    const [, file = "", quotation = ""] = /`([^`]+\.test\.ts)`: (.+?) \|$/.exec(row) ?? [];
    return !FILES.includes(file) || !textOf(file).includes(quotation);
  });
  expect(missing).toEqual([]);
});
