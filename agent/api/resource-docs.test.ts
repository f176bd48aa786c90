// Tests that the resource reference is complete and up to date.
import { expect, test } from "bun:test";
import { resourceDocs } from "./resource-docs.ts";

const docs = new URL("../../docs/reference/resources.md", import.meta.url);

test("docs/reference/resources.md matches the schemas (regenerate with: npm run docs)", async () => {
  expect(await Bun.file(docs).text()).toBe(resourceDocs());
});

test("every field of every resource has a description", () => {
  const rows = resourceDocs()
    .split("\n")
    .filter((line) => line.startsWith("| `"));
  expect(rows.length).toBeGreaterThan(120);
  expect(rows.filter((line) => /\|\s*\|$/.test(line))).toEqual([]);
});
