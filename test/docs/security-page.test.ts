// guarantee-tests.json maps the bold sentence of each guarantee to a test file and text from it.
import { expect, test } from "bun:test";
import tests from "./guarantee-tests.json" with { type: "json" };
import { FILES, textOf } from "./pages.ts";

test("every security guarantee has a test that exists", () => {
  const guarantees = textOf("docs/reference/security-guarantees.md")
    .split("\n")
    .filter((line) => line.startsWith("- "))
    .map((item) => item.split("**")[1]);
  expect(guarantees.length).toBeGreaterThan(10);
  expect(guarantees).toEqual(Object.keys(tests));
  const missing = Object.values(tests).filter(
    ([file = "", quotation = ""]) => !FILES.includes(file) || !textOf(file).includes(quotation),
  );
  expect(missing).toEqual([]);
});
