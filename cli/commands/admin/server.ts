import type { Command } from "commander";
import { usage } from "../../base/failure.ts";
import { type AddCommand, examples } from "../../client/command-context.ts";
import type { Programs } from "../../options/programs.ts";
import {
  addServerOptions,
  checkServerConfig,
  serverOptionsOf,
} from "../../options/server-options.ts";
import { addServerInstall } from "./server-install.ts";
import { addServerMigrate } from "./server-migrate.ts";

export const addServer: AddCommand = (program, around) => {
  const { programs, setExitCode, terminal } = around;
  const command = addServerOptions(program.command("server"))
    .summary("run the config server")
    .description(
      "Runs the config server until it is told to stop. It makes the mesh's CA and the first operator's token at its first start, and prints how to log in.",
    )
    .option(
      "--config <file>",
      "read options from it first, one a line without the dashes; the command line wins",
    )
    .option(
      "--check-config <file>",
      "say whether the server would take this file of options, and start nothing",
    )
    // Options behind the name of a subcommand belong to the subcommand.
    .enablePositionalOptions()
    .action(async ({ checkConfig }: { readonly checkConfig?: string }, own: Command) => {
      if (checkConfig === undefined) {
        const options = serverOptionsOf(own);
        await checkSources(programs, options.sources);
        setExitCode(await programs.server(options));
        return;
      }
      await checkSources(programs, checkServerConfig(checkConfig).sources);
      terminal.out(`${checkConfig} is a valid file of options`);
    });
  examples(
    command,
    "sudo meshctl server install",
    "meshctl server --advertise mesh-1.example.com --state-dir /srv/ironmesh",
    "meshctl server --config /etc/ironmesh/server.conf",
    "meshctl server --registry consul --consul-address https://consul:8501 --consul-token-file /etc/ironmesh/consul-token",
  );
  addServerInstall(command, around);
  addServerMigrate(command, around);
};

/** A wrong file is a wrong option: systemd does not restart the server for it. */
async function checkSources(programs: Programs, file: string | undefined): Promise<void> {
  if (file === undefined) return;
  await programs.checkSources?.(file).catch((cause: Error & { readonly next?: string }) => {
    throw usage(cause.message, cause.next);
  });
}
