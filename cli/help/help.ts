// Gives every command's `--help` one style, and exposes the same texts as data. The man pages, the
// shell completions and the command reference are generated from that data.
import { type Command, type CommandUnknownOpts, Option } from "commander";

/** An argument or option as the help shows it, such as `--ttl <duration>`, and its description. */
export type HelpEntry = readonly [term: string, text: string];

export interface CommandHelp {
  /** Such as `meshctl host list`. */
  readonly name: string;
  /** The heading under which `meshctl --help` lists the command. Empty for subcommands. */
  readonly group: string;
  readonly summary: string;
  readonly description: string;
  /** The synopsis, including the name. */
  readonly usage: string;
  readonly args: readonly HelpEntry[];
  /** Without `--help`. */
  readonly options: readonly HelpEntry[];
  readonly examples: readonly string[];
  readonly commands: readonly CommandHelp[];
}

const EXAMPLES = new WeakMap<CommandUnknownOpts, readonly string[]>();

/** Adds examples to the command's help. */
export function examples(
  command: CommandUnknownOpts,
  ...lines: readonly string[]
): CommandUnknownOpts {
  EXAMPLES.set(command, lines);
  return command.addHelpText("after", `\nExamples:\n${lines.map((l) => `  ${l}`).join("\n")}`);
}

/**
 * For a command with its own parser. The action receives the raw arguments, and the help lists
 * `options`.
 */
export const withRawOptions = (command: Command, options: readonly HelpEntry[]) =>
  command
    .allowUnknownOption()
    .argument("[options...]")
    .usage("[options]")
    .configureHelp({
      visibleOptions: () => [...options, HELP_OPTION].map((entry) => new Option(...entry)),
    });

const HELP_OPTION = ["-h, --help", "show this help"] as const;

/** Applies the common style. Call it after the command's subcommands were added. */
export function styleHelp(command: CommandUnknownOpts): void {
  const summary = command.summary();
  if (command.description() === "")
    command.description(`${summary.charAt(0).toUpperCase()}${summary.slice(1)}.`);
  command.helpOption(...HELP_OPTION);
  command.helpCommand(false);
  command.configureHelp({
    ...command.configureHelp(),
    subcommandTerm: (one) => one.name(),
    optionDescription,
  });
}

/** Unlike commander's own, this does not quote values. */
function optionDescription(option: Option): string {
  const { description, argChoices, defaultValue, defaultValueDescription } = option;
  const choices = argChoices === undefined ? "" : `: ${alternatives(argChoices)}`;
  const hasDefault = defaultValue !== undefined && !Array.isArray(defaultValue);
  const usual = hasDefault ? ` (default: ${defaultValueDescription ?? defaultValue})` : "";
  return `${description}${choices}${usual}`;
}

/** Formats a list as `a, b or c`. */
export const alternatives = (words: readonly string[]): string =>
  words.join(", ").replace(/, (?=[^,]*$)/, " or ");

/** The help of a command and of all its subcommands. */
export function helpOf(command: CommandUnknownOpts): CommandHelp {
  const help = command.createHelp();
  return {
    name: fullName(command),
    group: command.parent?.parent ? "" : command.helpGroup().replace(/:$/, ""),
    summary: command.summary(),
    description: command.description(),
    usage: help.commandUsage(command),
    args: command.registeredArguments
      .filter((one) => one.name() !== "options")
      .map((one) => [one.name(), one.description]),
    options: help
      .visibleOptions(command)
      .filter(({ long }) => long !== "--help")
      .map((one) => [one.flags, help.optionDescription(one)]),
    examples: EXAMPLES.get(command) ?? [],
    commands: help.visibleCommands(command).map(helpOf),
  };
}

export const fullName = (command: CommandUnknownOpts): string =>
  command.parent === null ? command.name() : `${fullName(command.parent)} ${command.name()}`;

/** The command, followed by all its subcommands, depth first. */
export const allCommands = (help: CommandHelp): CommandHelp[] => [
  help,
  ...help.commands.flatMap(allCommands),
];
