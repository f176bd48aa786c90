import { expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";

const ROOT = new URL("../../", import.meta.url).pathname;

test("every test that docs/reference/security-guarantees.md names exists, and says those words", () => {
  const page = readFileSync(`${ROOT}docs/reference/security-guarantees.md`, "utf8");
  const rows = page
    .slice(page.indexOf("| who |"))
    .split("\n")
    .slice(2)
    .filter((line) => line.startsWith("|"));
  expect(rows.length).toBeGreaterThan(10);
  const missing = rows.flatMap((row) => {
    const [, file = "", words = ""] = /`([^`]+\.test\.ts)`: (.+?) \|$/.exec(row) ?? [];
    const text = existsSync(ROOT + file) && file !== "" ? readFileSync(ROOT + file, "utf8") : "";
    return words !== "" && text.includes(words) ? [] : [row];
  });
  expect(missing).toEqual([]);
});
