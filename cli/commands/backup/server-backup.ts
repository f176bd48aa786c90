// Implements `meshctl server backup` and `backup-key`.
import { existsSync, writeFileSync } from "node:fs";
import type { Command } from "commander";
import { SERVER_STATE_DIR } from "#agent/api/options/server-options.ts";
import { flushSync } from "#agent/io/atomic-file.ts";
import { usage } from "#cli/base/failure.ts";
import { type AddCommand, collect } from "#cli/client/command-context.ts";
import { localAccess } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import { examples } from "#cli/help/help.ts";

export const withStateDir = (command: Command) =>
  command.option("--state-dir <dir>", "state directory of the running server", SERVER_STATE_DIR);

export const addServerBackupKey: AddCommand = (server, { programs, terminal }) => {
  const command = server
    .command("backup-key")
    .summary("create a key pair for backups")
    .description(
      "Writes a private key in the format of age-keygen, and prints its public key. A backup needs only the public key. Store the private key on another machine.",
    )
    .argument("<file>", "new file for the private key")
    .action(async (file) => {
      if (existsSync(file)) throw usage(`${file} already exists`, "name a new file");
      const { recipient, identityText } = await programs.createBackupKey();
      writeFileSync(file, identityText, { flag: "wx", mode: 0o600 });
      flushSync(file);
      terminal.out(recipient);
    });
  examples(command, "meshctl server backup-key backup.key > backup.pub");
};

export const addServerBackup: AddCommand = (server, { programs, terminal }) => {
  const command = withStateDir(server.command("backup"))
    .summary("create an encrypted backup of the running server")
    .description(
      "Writes the CA, the mesh secret, the store and the server's options to one file, encrypted with age. Run it on a config server, as root or as the server's user.",
    )
    .argument("<file>", "file to write or replace")
    .requiredOption(
      "--recipient <key>",
      "age public key that can decrypt the backup; repeatable",
      collect,
    )
    .action(async (file, options) => {
      const archive = await new ServerClient(localAccess(options.stateDir)).backup();
      const backups = await programs.backups();
      const { version } = await backups.write(file, options.recipient, archive);
      terminal.out(`wrote version ${version} to ${file}`);
    });
  examples(command, "meshctl server backup mesh.backup --recipient age1...");
};
