// Checks the links between pages, the pages that the code names, and the indexes.
import { expect, test } from "bun:test";
import { join } from "node:path";
import { FILES, linksOf, PAGES, slugOf, textOf, withoutCodeBlocks } from "./pages.ts";

const headingsOf = (page: string): string[] =>
  [...withoutCodeBlocks(textOf(page)).matchAll(/^#+ (.+)$/gm)].map(([, heading = ""]) => heading);

/** Follows GitHub's rules: a repeated heading gets the suffix -1, -2, and so on. */
function anchorsOf(page: string): string[] {
  const slugs = headingsOf(page).map(slugOf);
  return slugs.map((slug, i) => {
    const earlier = slugs.slice(0, i).filter((other) => other === slug).length;
    return earlier === 0 ? slug : `${slug}-${earlier}`;
  });
}

/** `target` is a file or folder from the repository's root, with an optional `#anchor`. */
function exists(target: string): boolean {
  const [path = "", anchor] = target.split("#");
  if (anchor !== undefined) return FILES.includes(path) && anchorsOf(path).includes(anchor);
  const folder = join(path, "/");
  return FILES.some((file) => file === path || file.startsWith(folder));
}

test("every link in a page leads to an existing file and heading", () => {
  const links = PAGES.flatMap((page) => linksOf(page).map((target) => ({ page, target })));
  expect(links.length).toBeGreaterThan(300);
  expect(links.filter(({ target }) => !exists(target))).toEqual([]);
});

test("every page and section that code, units or examples name exists", () => {
  // test/documents holds other projects' YAML, and the corpus is binary.
  const sources = FILES.filter(
    (file) => !/^test\/(documents|fuzz\/corpus)\/|^node_modules|\.(md|png)$/.test(file),
  );
  // A section follows as `#anchor`, or as words that end a message: "see PAGE: Heading".
  const reference =
    /\b(docs\/[\w/-]+\.(?:md|yaml|yml|json)\b(?:#[\w-]+)?)(?:[:,] ([A-Za-z ]+)[")])?/g;
  const references = sources.flatMap((file) =>
    [
      ...textOf(file)
        .replace(/https?:\/\/\S+/g, "")
        .matchAll(reference),
    ].map(([, target = "", section]) => ({ file, target, section })),
  );
  expect(references.length).toBeGreaterThan(50);
  const broken = references.filter(
    ({ target, section }) =>
      !exists(target) ||
      (section !== undefined && !headingsOf(target).some((heading) => heading.includes(section))),
  );
  expect(broken).toEqual([]);
});

test("every decision record that a page or a comment cites exists", () => {
  const numbers = PAGES.flatMap((page) => /^docs\/decisions\/0*(\d+)/.exec(page)?.[1] ?? []);
  const citations = [...PAGES, ...FILES.filter((file) => file.endsWith(".ts"))].flatMap((file) => {
    const text = textOf(file);
    const prose = file.endsWith(".ts") ? (text.match(/(?<=\/\/|\*) .*/g) ?? []).join("") : text;
    return (prose.match(/\b(?:records?|ADR) \d+(?:(?:, | and | to )\d+)*/gi) ?? [])
      .flatMap((citation) => citation.match(/\d+/g) ?? [])
      .map((number) => ({ file, number }));
  });
  expect(citations.length).toBeGreaterThan(100);
  expect(citations.filter(({ number }) => !numbers.includes(number))).toEqual([]);
});

test("an index links to every page", () => {
  const indexes = ["docs/README.md", "docs/development/README.md", "docs/decisions/README.md"];
  expect(linksOf("CONTRIBUTING.md")).toEqual(expect.arrayContaining(indexes.slice(1)));
  const indexed = [...indexes, ...[...indexes, "docs/reference/resources.md"].flatMap(linksOf)];
  const pages = PAGES.filter((page) => page.startsWith("docs/"));
  expect(pages.filter((page) => !indexed.includes(page))).toEqual([]);
});

test("no page for users cites a decision record, an issue or a commit", () => {
  const forContributors =
    /^(CONTRIBUTING|STYLE)\.md$|^docs\/(decisions\/|design\/|development\/|architecture\.md)/;
  const citation = /\b(?:(?:records?|ADR|issues?) \d+|commit [0-9a-f]{7})|decisions\/\d/gi;
  const citations = PAGES.filter((page) => !forContributors.test(page)).flatMap((page) =>
    (textOf(page).match(citation) ?? []).map((text) => `${page}: ${text}`),
  );
  expect(citations).toEqual([]);
});
