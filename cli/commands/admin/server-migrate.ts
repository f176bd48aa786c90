// Implements `meshctl server migrate`: moves the mesh's state from the embedded store to Consul.
import { existsSync } from "node:fs";
import type { Command } from "commander";
import type { Environment } from "#agent/io/consul/access.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import type { Programs } from "#cli/options/programs.ts";
import { addServerOptions, serverOptionsOf, typedLines } from "#cli/options/server-options.ts";
import { SERVER_CONFIG, SERVER_UNIT } from "#cli/service/unit-files.ts";

export const addServerMigrate: AddCommand = (server, { programs, terminal }) => {
  const command = addStoppedServerOptions(server.command("migrate"))
    .summary("move the mesh's state from the embedded store to Consul")
    .description(
      "Copies resources, hosts, operators, tokens and the audit log to Consul atomically. Stop the server first, and pass the options that it will run with. Tokens and certificates stay valid.",
    )
    .action(async (_, own: Command) => {
      const options = await stoppedServerOptionsOf(own, programs, terminal.env);
      const { version, resources, hosts } = await programs.migrate(options);
      terminal.out(
        `moved to Consul: version ${version} with ${resources} resources and ${hosts} hosts`,
      );
      terminal.err(
        `next: start the server with --registry consul (as a service: \`registry consul\` in ${SERVER_CONFIG}, then \`systemctl restart ${SERVER_UNIT}\`)`,
      );
    });
  examples(
    command,
    "meshctl server migrate",
    "meshctl server migrate --registry consul --consul-address https://consul:8501 --consul-token-file /etc/ironmesh/consul-token",
  );
};

/** Adds the options of a command that opens the store of a stopped server. */
export const addStoppedServerOptions = (command: Command): Command =>
  addServerOptions(command).option(
    "--config <file>",
    `read options from this file (default: ${SERVER_CONFIG}, if no options are given)`,
  );

export function stoppedServerOptionsOf(own: Command, programs: Programs, env: Environment) {
  if (typedLines(own).length === 0 && existsSync(SERVER_CONFIG))
    own.setOptionValueWithSource("config", SERVER_CONFIG, "cli");
  return serverOptionsOf(own, programs, env);
}
