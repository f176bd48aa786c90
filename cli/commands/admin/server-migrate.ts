// Implements `meshctl server migrate`: moves the mesh's state from the embedded store to Consul.
import { existsSync } from "node:fs";
import type { Command } from "commander";
import { type AddCommand, examples } from "../../client/command-context.ts";
import { addServerOptions, serverOptionsOf, typedLines } from "../../options/server-options.ts";
import { SERVER_CONFIG, SERVER_UNIT } from "../../service/unit-files.ts";

export const addServerMigrate: AddCommand = (server, { programs, terminal }) => {
  const command = addServerOptions(server.command("migrate"))
    .summary("move the mesh from the embedded store to Consul")
    .description(
      "Copies resources, hosts, operators, tokens and audit to Consul, all or nothing. Stop the server first. Agents, tokens and certificates stay valid. Give the options that the server will run with.",
    )
    .option("--config <file>", `read options from it (default: ${SERVER_CONFIG} if none are given)`)
    .action(async (_, own: Command) => {
      if (typedLines(own).length === 0 && existsSync(SERVER_CONFIG))
        own.setOptionValueWithSource("config", SERVER_CONFIG, "cli");
      const options = await serverOptionsOf(own, programs);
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
