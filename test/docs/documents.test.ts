// Tests that the files, identifiers, commands, messages, metrics and npm scripts in the docs exist.
// It checks only names that it can distinguish from those of other programs.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { FILES, PAGES, textOf } from "./pages.ts";

/** Names of other programs, and of files that only a build or an example has. */
const FOREIGN = new Set([
  "index.ts", // of the names that STYLE.md forbids
  "BUN_JSC_logGC",
  "http2_protocol_options.allow_connect", // Envoy's
]);

interface Mention {
  readonly document: string;
  readonly text: string;
}
/** In backquotes; blocks of code apart. */
const MENTIONS: readonly Mention[] = PAGES.flatMap((document) =>
  [
    ...textOf(document)
      .replace(/^```[\s\S]*?^```/gm, "")
      .matchAll(/`([^`]+)`/g),
  ].map(([, text = ""]) => ({ document, text: text.replace(/\s+/g, " ") })),
);
const COMMANDS: readonly Mention[] = [
  ...MENTIONS,
  ...PAGES.flatMap((document) =>
    [...textOf(document).matchAll(/^```sh\n([\s\S]*?)^```/gm)].flatMap(([, lines = ""]) =>
      lines.split("\n").map((text) => ({ document, text: text.replace(/\s+#.*/, "") })),
    ),
  ),
];

const describeMention = ({ document, text }: Mention): string => `${document}: ${text}`;

test("every file that a document names exists", () => {
  const whole =
    /(?<![\w./-])(?:agent|registry|cli|test|docs|systemd|ansible)\/[\w./-]+\.(?:ts|md|yaml|txt)\b/g;
  const unknown = PAGES.flatMap((document) =>
    (textOf(document).match(whole) ?? [])
      .filter((path) => !FILES.includes(path))
      .map((text) => describeMention({ document, text })),
  );
  expect(unknown).toEqual([]);
  const rooms = new Set(
    FILES.flatMap(
      (file) => /^(?:agent|registry)\/([^/.]+)\//.exec(file)?.[1] ?? file.split("/")[0],
    ),
  );
  const exists = (path: string): boolean => {
    const wanted = path.replace(/\/$/, "");
    const isWhole = /^(agent|registry|cli|test|docs|systemd|ansible|\.ci)\//.test(wanted);
    const ends = [wanted, `${wanted}.ts`];
    return FILES.some((file) =>
      isWhole
        ? ends.includes(file) || file.startsWith(`${wanted}/`)
        : ends.some((end) => `/${file}`.endsWith(`/${end}`)) || `/${file}`.includes(`/${wanted}/`),
    );
  };
  const missing = MENTIONS.filter(({ text }) =>
    text.split(" ").some((word) => {
      const [first = ""] = word.split("/");
      const isPath =
        /^[a-z0-9.][\w.-]*(\/[\w.-]+)*\/?$/.test(word) &&
        (/^[a-z0-9/.-]+\.ts$/.test(word) || (word.includes("/") && rooms.has(first)));
      return isPath && !FOREIGN.has(word) && !exists(word);
    }),
  );
  expect(missing.map(describeMention)).toEqual([]);
});

test("every name of the code that a document names exists", () => {
  const sources = FILES.filter((file) =>
    /^(agent|registry|cli|test|ansible|systemd|\.ci)\/|\.ts$/.test(file),
  )
    .filter((file) => !file.endsWith(".json") && !file.endsWith("documents.test.ts"))
    .map(textOf);
  const known = new Set(sources.flatMap((text) => text.match(/[A-Za-z_$][\w$]*/g) ?? []));
  const classes = sources.flatMap((text) =>
    [...text.matchAll(/\bclass (\w+)/g)].map(([, name]) => ({ name, text })),
  );
  const isKnown = (name: string): boolean => {
    const [owner = "", member] = name.split(".");
    if (member === undefined || !known.has(owner)) return known.has(owner);
    const declaring = classes.filter((one) => one.name === owner);
    return declaring.length === 0 || declaring.some(({ text }) => text.includes(member));
  };
  const missing = MENTIONS.filter(({ text }) => {
    const [name = ""] = text.split("(");
    const isName = /^[A-Za-z_$][\w$]*(\.[A-Za-z_$][\w$]*)*$/.test(name) && /[a-z][A-Z]/.test(name);
    return isName && !FOREIGN.has(name) && !isKnown(name);
  });
  expect(missing.map(describeMention)).toEqual([]);
});

test("every message that a users' page quotes exists", () => {
  const sources = FILES.filter((file) => /^(agent|registry|cli)\/.*(?<!\.test)\.ts$/.test(file));
  // Some messages are codes that the CLI prints with spaces.
  const known = sources.map(textOf).join("\n").replaceAll("_", " ");
  const isMessage = (text: string): boolean =>
    /^[a-z',;]+( [a-z',;]+){2,}$/i.test(text) &&
    !/^(meshctl|npm|sudo|systemctl|nft|ip|consul|nomad|promtool) /.test(text);
  const quoted = MENTIONS.filter(
    ({ document, text }) =>
      !/^docs\/(decisions|design|development)/.test(document) && isMessage(text),
  );
  expect(quoted.length).toBeGreaterThan(10);
  expect(quoted.filter(({ text }) => !known.includes(text)).map(describeMention)).toEqual([]);
});

test("the reference lists every metric of the data threads", () => {
  const reference = textOf("docs/reference/metrics.md");
  const names = textOf("agent/observe/metrics/metric-help.ts").match(/ironmesh_\w+(?=:)/g) ?? [];
  expect(names.length).toBeGreaterThan(20);
  expect(names.filter((name) => !reference.includes(name))).toEqual([]);
});

test("every command of meshctl and every option that a document names exists", async () => {
  const missing: string[] = [];
  for (const mention of COMMANDS)
    for (const [, words = ""] of mention.text.matchAll(/(?:^|[\s/])meshctl ([^|;&()]+)/g)) {
      const found = await whatIsMissing(words.trim().split(/\s+/));
      if (found !== undefined) missing.push(`${describeMention(mention)}: ${found}`);
    }
  expect(missing).toEqual([]);
});

test("every command of meshctl that a message names exists, with its options", async () => {
  const sources = FILES.filter((file) =>
    /^(agent|registry|cli)\/.*(?<!\.test)\.ts$|^systemd\/.*\.sh$/.test(file),
  );
  const hints = sources.flatMap((document) =>
    [
      ...textOf(document)
        .replace(/^\s*(\/\/|\/?\*|#).*/gm, "")
        .matchAll(/`meshctl ([a-z][^`\\]*)\\?`/g),
    ].map(([, text = ""]) => ({ document, text })),
  );
  expect(hints.length).toBeGreaterThan(150);
  const missing: string[] = [];
  for (const hint of hints)
    if (hint.text === "get" || (await whatIsMissing(hint.text.split(" "))) !== undefined)
      missing.push(describeMention(hint));
  expect(missing).toEqual([]);
});

const helps = new Map<string, string>();
/** Empty: there is no such command. */
async function helpOf(path: readonly string[]): Promise<string> {
  const key = path.join(" ");
  const known = helps.get(key);
  if (known !== undefined) return known;
  const { exitCode, out } = await meshctl([...path, "--help"]);
  // Of an unknown command it shows the help of what stands before that.
  const help = exitCode === 0 && out.startsWith(`Usage: meshctl ${key} `) ? out : "";
  helps.set(key, help);
  return help;
}

async function whatIsMissing(words: readonly string[]): Promise<string | undefined> {
  let help = "";
  for (const [index, word] of words.entries()) {
    if (!/^[a-z][a-z-]*$/.test(word)) break;
    const path = words.slice(0, index + 1);
    const own = await helpOf(path);
    if (own === "") return path.join(" ");
    help += own;
    if (!/^Usage: .*\[command\]/.test(own)) break;
  }
  if (help === "") return undefined;
  return words.find((word) => {
    const [option] = /^--[a-z][a-z0-9-]*/.exec(word) ?? [];
    return option !== undefined && !new RegExp(`${option}\\b(?!-)`).test(help);
  });
}

test("every npm script that a document names exists", () => {
  const { scripts } = JSON.parse(textOf("package.json")) as { scripts: Record<string, string> };
  const missing = COMMANDS.filter(({ text }) =>
    [...text.matchAll(/\bnpm run ([\w:-]+)/g)].some(([, name = ""]) => !(name in scripts)),
  );
  expect(missing.map(describeMention)).toEqual([]);
});

test("every complete resource in a page's YAML blocks is valid", () => {
  const results = PAGES.flatMap((page) =>
    [...textOf(page).matchAll(/^```yaml\n(apiVersion:[\s\S]*?)^```/gm)].map(([, yaml = ""]) =>
      readResources(yaml, page),
    ),
  );
  expect(results.length).toBeGreaterThan(5);
  expect(results.flatMap(({ problems }) => problems)).toEqual([]);
});
