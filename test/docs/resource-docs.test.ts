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
    const { problems, resources } = readResources(yaml, pageOf(kind));
    expect(problems).toEqual([]);
    expect(resources[0]).toMatchObject({ kind: KINDS[kind].documentKind ?? kind });
  }
});

test("an opening example includes the resource that makes it safe", () => {
  expect(textOf(pageOf("ServiceEntry"))).toContain("tls: { mode: SIMPLE }");
  expect(textOf(pageOf("RequestAuthentication"))).toContain("kind: AuthorizationPolicy");
});

test("every field of every resource has a description", () => {
  const rows = [...GENERATED.values()].flatMap((text) => text.match(/^\| `.*/gm) ?? []);
  expect(rows.length).toBeGreaterThan(120);
  expect(rows.filter((line) => /\|\s*\|$/.test(line))).toEqual([]);
});
