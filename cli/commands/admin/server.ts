// Implements `meshctl server`: runs the config server, or validates its options file.

import { Option } from "commander";
import { CONFIG_OPTION } from "#agent/api/options/option-table.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { addServerBackup, addServerBackupKey } from "#cli/commands/backup/server-backup.ts";
import { addServerRestore } from "#cli/commands/backup/server-restore.ts";
import { addServerConfirm, addServerReview } from "#cli/commands/backup/server-review.ts";
import { examples } from "#cli/help/help.ts";
import { addServerOptions, readServerOptions, typedOptions } from "#cli/options/server-options.ts";
import { addServerFinalize } from "./server-finalize.ts";
import { addServerInstall } from "./server-install.ts";
import { addServerList } from "./server-list.ts";
import { addServerMigrate } from "./server-migrate.ts";
import { addServerRotateSecret } from "./server-rotate-secret.ts";

export const addServer: AddCommand = (program, cli) => {
  const { programs, setExitCode, terminal } = cli;
  const command = addServerOptions(program.command("server"))
    .summary("run, install, back up or restore the config server")
    .description(
      "Runs the config server in the foreground until it receives SIGTERM or SIGINT. At its first start, it creates the mesh's CA and the first operator token, and prints the login command.",
    )
    .option(CONFIG_OPTION.flags, CONFIG_OPTION.help)
    .addOption(
      new Option("--check-config <file>", "validate a configuration file, then exit").conflicts(
        "config",
      ),
    )
    // Options after the name of a subcommand belong to the subcommand.
    .enablePositionalOptions()
    .action(async ({ config, checkConfig }, own) => {
      const options = await readServerOptions(cli, typedOptions(own), config ?? checkConfig);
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
  addServerList(command, cli);
  addServerFinalize(command, cli);
  addServerBackupKey(command, cli);
  addServerBackup(command, cli);
  addServerRestore(command, cli);
  addServerReview(command, cli);
  addServerConfirm(command, cli);
  addServerMigrate(command, cli);
  addServerRotateSecret(command, cli);
};
