// Parses the options of `meshctl server`, from the command line or an options file.
import { type CommandUnknownOpts, Option } from "commander";
import {
  type GivenOptions,
  type OptionRow,
  optionHelp,
  optionName,
  parseOptions,
} from "#agent/api/options/option-table.ts";
import { SERVER_OPTIONS } from "#agent/api/options/server-options.ts";
import { CommandFailure, orUsage, usage } from "#cli/base/failure.ts";
import type { CommandContext } from "#cli/client/command-context.ts";
import type { ServerOptions } from "#registry/main.ts";
import { optionLines, withConfigFile } from "./config-file.ts";
import { consulOf, withConsulLines } from "./consul-options.ts";

export const SERVER_ROWS: readonly OptionRow[] = Object.values(SERVER_OPTIONS);

/**
 * Parses and validates the server's options. `typed` overrides the file, which overrides the environment.
 * Invalid options exit with code 2, so systemd does not restart the server.
 * An unusable token or TLS file for Consul exits with code 1, because a tool may be writing it.
 */
export async function readServerOptions(
  { programs, terminal }: CommandContext,
  typed: GivenOptions,
  file?: string,
): Promise<ServerOptions> {
  const given = withConfigFile(SERVER_ROWS, typed, file);
  const values = orUsage(parseOptions(SERVER_OPTIONS, given));
  const consul = consulOf(values, terminal.env);
  const options = { ...values, consul, optionLines: withConsulLines(optionLines(given), consul) };
  await programs.checkServer(options).catch(async (cause: Error & { readonly hint?: string }) => {
    const { ConsulFailure } = await import("#agent/io/consul/failure.ts");
    if (cause instanceof ConsulFailure || "syscall" in cause)
      throw new CommandFailure(cause.message, cause.hint);
    throw usage(cause.message, cause.hint);
  });
  return options;
}

/** Commander only collects the texts of these options, for typedOptions(). */
export function addServerOptions<C extends CommandUnknownOpts>(command: C, rows = SERVER_ROWS): C {
  const collect = (text?: string, before: readonly string[] = []) => before.concat(text ?? []);
  for (const row of rows) command.addOption(new Option(...optionHelp(row)).argParser(collect));
  return command;
}

/** The server's options on the command line. */
export const typedOptions = (command: CommandUnknownOpts): GivenOptions =>
  Object.fromEntries(
    command.options
      .filter((option) => SERVER_ROWS.some((row) => optionName(row) === option.name()))
      .map((option) => [option.name(), command.getOptionValue(option.attributeName())])
      .filter(([, texts]) => texts !== undefined),
  );
