// Implements `meshctl server`: runs the config server, or validates its options file.
import { type Command, Option } from "commander";
import { type AddCommand, examples } from "../../client/command-context.ts";
import { addServerOptions, serverOptionsOf } from "../../options/server-options.ts";
import { addServerInstall } from "./server-install.ts";
import { addServerMigrate } from "./server-migrate.ts";

export const addServer: AddCommand = (program, cli) => {
  const { programs, setExitCode, terminal } = cli;
  const command = addServerOptions(program.command("server"))
    .summary("run the config server")
    .description(
      "Runs the config server until it is told to stop. It makes the mesh's CA and the first operator's token at its first start, and prints how to log in.",
    )
    .option(
      "--config <file>",
      "read options from it first, one a line without the dashes; the command line wins",
    )
    .addOption(
      new Option(
        "--check-config <file>",
        "validate a configuration file as the start would, then exit",
      ).conflicts("config"),
    )
    // Options after the name of a subcommand belong to the subcommand.
    .enablePositionalOptions()
    .action(async ({ checkConfig }: { readonly checkConfig?: string }, own: Command) => {
      const options = await serverOptionsOf(own, programs);
      if (checkConfig === undefined) setExitCode(await programs.server(options));
      else terminal.out(`${checkConfig} is a valid file of options`);
    });
  examples(
    command,
    "sudo meshctl server install",
    "meshctl server --advertise mesh-1.example.com --state-dir /srv/ironmesh",
    "meshctl server --config /etc/ironmesh/server.conf",
    "meshctl server --registry consul --consul-address https://consul:8501 --consul-token-file /etc/ironmesh/consul-token",
  );
  addServerInstall(command, cli);
  addServerMigrate(command, cli);
};
