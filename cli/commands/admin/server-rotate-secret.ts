// Implements `meshctl server rotate-secret`: replaces the secret that a mesh's servers share.
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { backupAdvice } from "#cli/output/backup-advice.ts";
import { SERVER_UNIT } from "#cli/service/unit-files.ts";
import { addStoppedServerOptions, readStoppedServerOptions } from "./server-migrate.ts";

export const addServerRotateSecret: AddCommand = (server, cli) => {
  const { programs, terminal } = cli;
  const command = addStoppedServerOptions(server.command("rotate-secret"))
    .summary("replace the mesh secret")
    .description(
      "Creates a new mesh secret, and encrypts and authenticates the store with it. Stop all config servers first, and run this on one of them. If it is interrupted, repeat it there.",
    )
    .action(async (_, own) => {
      const options = await readStoppedServerOptions(cli, own);
      const file = await programs.rotateSecret(options);
      terminal.out(`wrote a new mesh secret to ${file}`);
      const copy = options.consul !== undefined ? "copy that file to each other server, " : "";
      terminal.err(`next: ${copy}run \`systemctl start ${SERVER_UNIT}\``);
      terminal.err(backupAdvice("restore the old secret"));
    });
  examples(command, "meshctl server rotate-secret");
};
