// Builds the users' pages of docs/ into dist/site. See docs/development/writing.md#the-site.
import { cpSync, existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { slug } from "github-slugger";
import { search } from "./search.js";

const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const DOCS = pathOf("../../../docs");
const textOf = (page) => readFileSync(join(DOCS, page), "utf8");
const asIndex = (path) => path.replace(/README\.md/, "index.md");

/** One sidebar entry for each page that `text` links to, named by the page's title. */
function entriesOf(text, folder = "") {
  const links = [...text.matchAll(/\]\((\w[\w/-]*\.md)\)/g)].map(([, link]) => join(folder, link));
  return [...new Set(links)].map((page) => {
    // A page is the index of the folder that has its name.
    const isIndex = existsSync(join(DOCS, page.replace(/\.md$/, "")));
    return {
      text: /^# (.+)/m.exec(textOf(page))[1].replaceAll("`", ""),
      link: `/${asIndex(page)}`,
      ...(isIndex && { collapsed: true, items: entriesOf(textOf(page), join(page, "..")) }),
    };
  });
}

const sidebar = textOf("README.md")
  .split(/^## /m)
  .slice(1)
  .map((section, i) => ({
    text: section.split("\n")[0],
    collapsed: i > 0,
    items: entriesOf(section),
  }));

/** Throws on a link to a missing file or heading. VitePress checks only links to pages. */
function checkLinks(outDir, base) {
  const files = readdirSync(outDir, { recursive: true });
  const pages = new Map(
    files
      .filter((file) => file.endsWith(".html"))
      .map((file) => [file, readFileSync(join(outDir, file), "utf8")]),
  );
  const broken = [...pages].flatMap(([page, html]) =>
    [...html.matchAll(/<a [^>]*href="(?!\w+:)([^"]+)"/g)].flatMap(([, link]) => {
      const { pathname, hash } = new URL(link, `file://${base}${page}`);
      const file = pathname.replace(/\/$/, "/index.html").slice(base.length);
      const exists = hash
        ? pages.get(file)?.includes(`id="${decodeURIComponent(hash.slice(1))}"`)
        : files.includes(file);
      return exists ? [] : [`${page}: ${link}`];
    }),
  );
  if (broken.length > 0) throw new Error(`broken links:\n${broken.join("\n")}`);
}

/** Renders the Markdown as a git host does. */
function gitHostRules(md) {
  md.core.ruler.push("readme-links", ({ tokens }) => {
    for (const token of tokens.flatMap(({ children }) => children ?? []))
      if (token.type === "link_open" && !/^\w+:/.test(token.attrGet("href")))
        token.attrSet("href", asIndex(token.attrGet("href")));
  });
  // Vue would evaluate `{{ }}`.
  md.renderer.rules.code_inline = (tokens, i) =>
    `<code v-pre>${md.utils.escapeHtml(tokens[i].content)}</code>`;
}

// Otherwise VitePress takes a link to such a file for a link to a page.
process.env.VITE_EXTRA_EXTENSIONS = "cloud-config";

export default {
  title: "Ironmesh",
  description: "A service mesh for VMs and bare metal",
  base: join("/", process.env.SITE_BASE ?? "", "/"),
  srcDir: DOCS,
  srcExclude: ["{decisions,design,development}/**", "architecture.md"],
  outDir: pathOf("../../../dist/site"),
  rewrites: asIndex,
  metaChunk: true,
  head: [["link", { rel: "icon", href: "data:," }]],
  markdown: { anchor: { slugify: slug }, attrs: { disable: true }, config: gitHostRules },
  themeConfig: { sidebar, search, outline: [2, 3] },
  // The pages are outside this package, so they cannot resolve its Vue.
  vite: {
    resolve: { alias: { vue: pathOf("../node_modules/vue") } },
    build: { chunkSizeWarningLimit: 2000 },
  },
  transformPageData({ relativePath, frontmatter }) {
    if (relativePath.startsWith("reference/resources/")) frontmatter.pageClass = "fields";
    if (relativePath.startsWith("explanations/")) frontmatter.pageClass = "pictures";
  },
  buildEnd({ outDir, site }) {
    for (const folder of ["examples", "monitoring"])
      cpSync(join(DOCS, folder), join(outDir, folder), {
        recursive: true,
        filter: (file) => !file.endsWith(".md"),
      });
    checkLinks(outDir, site.base);
  },
};
