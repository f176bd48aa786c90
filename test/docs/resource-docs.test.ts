// Tests that the resource reference is complete and up to date.
import { expect, test } from "bun:test";
import { KIND_NAMES, KINDS } from "#agent/api/kinds.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import { PAGES, textOf } from "./pages.ts";
import { pageOf, resourceDocs } from "./resource-docs.ts";

const GENERATED = resourceDocs();

test("the resource reference matches the schemas; `npm run docs` writes it", () => {
  const pages = PAGES.filter((page) => page.startsWith("docs/reference/resources"));
  expect(new Map(pages.map((page) => [page, textOf(page)]))).toEqual(GENERATED);
});

test("the page of every kind opens with a valid example of that kind", () => {
  for (const kind of KIND_NAMES) {
    const [, yaml = ""] = /^# .+\n\n```yaml\n([\s\S]+?)```/.exec(textOf(pageOf(kind))) ?? [];
    expect(readResources(yaml, pageOf(kind))).toMatchObject({
      problems: [],
      resources: [{ kind: KINDS[kind].documentKind ?? kind }],
    });
  }
});

test("every field of every resource has a description", () => {
  const rows = [...GENERATED.values()].flatMap((text) => text.match(/^\| `.*/gm) ?? []);
  expect(rows.length).toBeGreaterThan(120);
  expect(rows.filter((line) => /\|\s*\|$/.test(line))).toEqual([]);
});
