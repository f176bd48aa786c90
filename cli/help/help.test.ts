// Walks all commands, and holds their help to one style.
import { expect, test } from "bun:test";
import { meshctlHelp } from "#cli/run.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { allCommands } from "./help.ts";

const ROOT = meshctlHelp();
const COMMANDS = allCommands(ROOT);
/** Texts in the form `COMMAND: TEXT`, so that a failure names the place. */
const textsOf = (pick: (help: typeof ROOT) => readonly string[], isBad: (t: string) => boolean) =>
  COMMANDS.flatMap((help) =>
    pick(help)
      .filter(isBad)
      .map((text) => `${help.name}: ${text}`),
  );
const entriesOf = ({ args, options }: typeof ROOT) => [...args, ...options].map(([, text]) => text);
const allOf = (help: typeof ROOT) => [help.summary, help.description, ...entriesOf(help)];

test("meshctl --help lists every command under the heading of its task", async () => {
  const { exitCode, out } = await meshctl(["--help"]);
  expect(exitCode).toBe(0);
  expect(out).not.toContain("Commands:");
  const sections = out.split("\n\n");
  expect(ROOT.commands.length).toBeGreaterThan(20);
  expect(out.match(/^ {2}[a-z-]+ {2}/gm)).toHaveLength(ROOT.commands.length);
  for (const { name, group } of ROOT.commands)
    expect(sections.find((one) => one.startsWith(`${group}:\n`))).toContain(
      `\n  ${name.slice("meshctl ".length)} `,
    );
  expect(out.split("\n").filter((line) => line.length > 80)).toEqual([]);
});

test("meshctl --help lists at most 31 commands", () => {
  expect(ROOT.commands.length).toBeLessThanOrEqual(31);
});

test.each(["--yes", "--now", "--force", "--force-conflicts"])(
  "%s has one meaning in all commands, which depends on no other option",
  (flag) => {
    const uses = COMMANDS.flatMap(({ options }) => options).filter(([flags]) =>
      flags.split(" ").includes(flag),
    );
    expect(new Set(uses.map(String)).size).toBe(1);
    expect(uses[0]?.[1]).not.toContain("--");
  },
);

test("every command prints its help with all options, and with examples unless it is a group", async () => {
  for (const { name, options, commands } of COMMANDS) {
    const { exitCode, out } = await meshctl([...name.split(" ").slice(1), "--help"]);
    expect({ name, exitCode }).toEqual({ name, exitCode: 0 });
    expect(out).toStartWith(`Usage: ${name} `);
    for (const [flags] of options) expect(out).toContain(`\n  ${flags} `);
    if (commands.length === 0) expect(out).toMatch(new RegExp(`Examples:\\n[^]*${name}`));
  }
});

test("a summary is a short phrase that starts with a verb", () => {
  const phrase =
    /^(advance|compare|configure|create|change|delete|diagnose|explain|export|extend|forward|grant|inspect|install|join|keep|list|log|make|manage|move|order|pause|print|propose|remove|renew|replace|report|revert|revoke|roll back|run|send|set|show|stream|translate|upgrade|upload|validate|wait|watch),? .*[^.]$/;
  expect(
    textsOf(
      ({ summary }) => [summary],
      (t) => !phrase.test(t) || t.length > 66,
    ),
  ).toEqual([]);
});

test("a description consists of sentences of at most 25 words", () => {
  const isLong = (sentence: string): boolean =>
    !sentence.startsWith("The kinds are") && sentence.split(" ").length > 25;
  const isBad = (text: string) => !/^[A-Z].*\.$/.test(text) || text.split(". ").some(isLong);
  expect(textsOf(({ description }) => [description], isBad)).toEqual([]);
});

test("every argument and option has a lower-case phrase, which is not a fragment", () => {
  const isBad = (text: string) =>
    !/^[a-z].*[^.]$/.test(text) || /^(of|its|as|the|only) |\(default (?!:)/.test(text);
  expect(textsOf(entriesOf, isBad)).toEqual([]);
});

test("no help cites a design record, an issue or a commit", () => {
  const citation = /\b(records?|ADR|issues?|decisions?)[ /]#?\d|\bcommit [0-9a-f]{7}/i;
  expect(textsOf(allOf, (text) => citation.test(text))).toEqual([]);
});

test("no help shows raw milliseconds: the default of a duration has a unit", () => {
  const durations = (help: typeof ROOT) =>
    help.options.filter(([flags]) => /[<[](duration|time)/.test(flags)).map(([, text]) => text);
  expect(COMMANDS.flatMap(durations).length).toBeGreaterThan(15);
  expect(textsOf(durations, (text) => /default: \d+\)/.test(text))).toEqual([]);
  expect(textsOf(allOf, (text) => /default: \d+000\)|\d{4,} ?ms\b/.test(text))).toEqual([]);
});

test("no help uses a pronoun in place of a component, or a private word", () => {
  const vague =
    /\b(what|whom|whoever|nobody|somebody|tells?|told|asks?|answers?|away|mend|expel)\b/i;
  expect(textsOf(allOf, (text) => vague.test(text))).toEqual([]);
});
