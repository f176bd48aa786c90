// Lists the repository's files and documentation pages, for the tests of the docs.
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";

const ROOT = new URL("../../", import.meta.url).pathname;

/** Paths from the repository's root, including new files that git does not ignore. */
export const FILES: readonly string[] = Bun.spawnSync(
  ["git", "ls-files", "--cached", "--others", "--exclude-standard"],
  { cwd: ROOT },
)
  .stdout.toString()
  .trim()
  .split("\n");

/** The Markdown files in the root and in `docs/`. */
export const PAGES = FILES.filter((file) => /^(docs\/.*|[^/]+)\.md$/.test(file));

export const textOf = (file: string): string => readFileSync(ROOT + file, "utf8");

/** The content of the page's code block that contains `text`. Throws unless there is exactly one. */
export function snippetOf(page: string, text: string): string {
  const [found, other] = [...textOf(page).matchAll(/^```\w*\n([\s\S]*?)^```/gm)]
    .map(([, content = ""]) => content)
    .filter((content) => content.includes(text));
  if (found === undefined || other !== undefined)
    throw new Error(`${page} must have exactly one code block with ${text}`);
  return found;
}

export const withoutCodeBlocks = (text: string): string =>
  text.replace(/^ *```[\s\S]*?^ *```/gm, "");

/** The targets of a page's links and images, from the repository's root. Omits URLs. */
export function linksOf(page: string): string[] {
  const prose = withoutCodeBlocks(textOf(page)).replace(/`[^`\n]*`/g, "");
  return [...prose.matchAll(/\]\(([^)\s]+)\)/g)]
    .map(([, link = ""]) => link)
    .filter((link) => !/^[a-z]+:/.test(link))
    .map((link) => (link.startsWith("#") ? page + link : join(dirname(page), link)));
}

/** The anchor that GitHub gives to a heading. */
export const slugOf = (heading: string): string =>
  heading
    .toLowerCase()
    .replace(/[^\p{L}\p{N}_ -]/gu, "")
    .replaceAll(" ", "-");
