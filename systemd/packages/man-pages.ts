// Generates one man page for each command of meshctl, from the command's help. See man(7).
import { allCommands, type CommandHelp, type HelpEntry } from "#cli/help/help.ts";

/** Maps file names, such as `meshctl-host-list.1`, to their roff source. */
export const manPages = (root: CommandHelp, version: string): Record<string, string> =>
  Object.fromEntries(
    allCommands(root).map((help) => [`${pageName(help.name)}.1`, manPage(help, version)]),
  );

const pageName = (command: string): string => command.replaceAll(" ", "-");

/** The leading `\&` keeps a text that starts with a dot or an apostrophe from being a request. */
const escaped = (text: string): string =>
  `\\&${text.replaceAll("\\", "\\e").replaceAll("-", "\\-").replaceAll("'", "\\(aq")}`;

/** Sets the parts in backquotes in bold. */
const prose = (text: string): string => escaped(text).replace(/`([^`]*)`/g, "\\fB$1\\fR");

const section = (heading: string, lines: readonly string[]): string[] =>
  lines.length === 0 ? [] : [`.SH "${heading.toUpperCase()}"`, ...lines];

const list = (entries: readonly HelpEntry[]): string[] =>
  entries.flatMap(([term, text]) => [".TP", `\\fB${escaped(term)}\\fR`, prose(text)]);

function manPage(help: CommandHelp, version: string): string {
  const { name, summary, usage, description, args, options, commands, examples } = help;
  const groups = Map.groupBy(commands, ({ group }) => group || "commands");
  const parent = name.split(" ").slice(0, -1).join(" ");
  return [
    `.TH "${pageName(name).toUpperCase()}" 1 "" "Ironmesh ${version}" "Ironmesh Manual"`,
    // No hyphenation and no justification, which would break up paths and options.
    ".nh",
    ".ad l",
    ...section("name", [`${pageName(name).replaceAll("-", "\\-")} \\- ${prose(summary)}`]),
    ...section("synopsis", [escaped(usage)]),
    ...section("description", [prose(description)]),
    ...section("arguments", list(args)),
    ...section("options", list(options)),
    ...[...groups].flatMap(([heading, members]) =>
      section(heading, list(members.map((one) => [`${pageName(one.name)}(1)`, one.summary]))),
    ),
    ...section(
      "examples",
      examples.flatMap((line) => [".PP", escaped(line)]),
    ),
    ...section("see also", [
      ...(parent === "" ? [] : [`\\fB${escaped(pageName(parent))}\\fR(1),`]),
      "/usr/share/doc/ironmesh/docs/README.md",
    ]),
    "",
  ].join("\n");
}
