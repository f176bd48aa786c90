// Implements `meshctl server migrate`: moves the mesh's state from the embedded store to Consul.
import { existsSync } from "node:fs";
import type { Command } from "commander";
import type { AddCommand, CommandContext } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { addServerOptions, readServerOptions, typedOptions } from "#cli/options/server-options.ts";
import { backupAdvice } from "#cli/output/backup-advice.ts";
import { SERVER_CONFIG, SERVER_UNIT } from "#cli/service/unit-files.ts";

export const addServerMigrate: AddCommand = (server, cli) => {
  const { programs, terminal } = cli;
  const command = addStoppedServerOptions(server.command("migrate"))
    .summary("move the mesh's state from the embedded store to Consul")
    .description(
      "Copies resources, hosts, operators, tokens and the audit log to Consul atomically. Stop the server first, and pass the options that it will run with. Tokens and certificates stay valid.",
    )
    .action(async (_, own) => {
      const options = await readStoppedServerOptions(cli, own);
      const { version, resources, hosts } = await programs.migrate(options);
      terminal.out(
        `moved to Consul: version ${version} with ${resources} resources and ${hosts} hosts`,
      );
      terminal.err(
        `next: start the server with --registry consul (as a service: \`registry consul\` in ${SERVER_CONFIG}, then \`systemctl restart ${SERVER_UNIT}\`)`,
      );
      terminal.err(backupAdvice("have the options of the embedded store"));
    });
  examples(
    command,
    "meshctl server migrate",
    "meshctl server migrate --registry consul --consul-address https://consul:8501 --consul-token-file /etc/ironmesh/consul-token",
  );
};

/** Adds the options of a command that opens the store of a stopped server. */
export const addStoppedServerOptions = (command: Command) =>
  addServerOptions(command).option(
    "--config <file>",
    `read options from this file (default: ${SERVER_CONFIG}, if no options are given)`,
  );

export function readStoppedServerOptions(
  cli: CommandContext,
  own: Command<[], { config?: string }>,
) {
  const typed = typedOptions(own);
  const isService = Object.keys(typed).length === 0 && existsSync(SERVER_CONFIG);
  return readServerOptions(
    cli,
    typed,
    own.opts().config ?? (isService ? SERVER_CONFIG : undefined),
  );
}
