// The options with which the commands of `meshctl ca` find the server's state.

import { existsSync } from "node:fs";
import type { Command, CommandUnknownOpts } from "commander";
import type { OptionRow } from "#agent/api/options/option-table.ts";
import { SERVER_OPTIONS } from "#agent/api/options/server-options.ts";
import type { CommandContext } from "#cli/client/command-context.ts";
import { addServerOptions, readServerOptions, typedOptions } from "#cli/options/server-options.ts";
import { SERVER_CONFIG } from "#cli/service/unit-files.ts";

export const caCommand = (ca: Command, name: string, ...rows: readonly OptionRow[]) =>
  addServerOptions(ca.command(name), [SERVER_OPTIONS.stateDir, ...rows]).option(
    "--config <file>",
    `read the server's options from this file (default: ${SERVER_CONFIG}, without --state-dir)`,
  );

export type CaCommand = { opts(): { config?: string } } & CommandUnknownOpts;

export function readCaOptions(cli: CommandContext, own: CaCommand) {
  const typed = typedOptions(own);
  const isService = !("state-dir" in typed) && existsSync(SERVER_CONFIG);
  return readServerOptions(
    cli,
    typed,
    own.opts().config ?? (isService ? SERVER_CONFIG : undefined),
  );
}
