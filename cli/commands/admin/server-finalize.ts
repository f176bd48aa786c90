// Implements `meshctl server finalize`: ends an upgrade, and with it the servers' way back.

import { formatList } from "#agent/base/format/list-format.ts";
import { yesOption } from "#cli/change/change-options.ts";
import { requireConfirmation } from "#cli/change/risks.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

const HOSTS_LISTED_MAX = 10;

export const addServerFinalize: AddCommand = (server, cli) => {
  const command = server
    .command("finalize")
    .summary("make an upgrade final, which prevents a rollback of the servers")
    .description(
      "Marks the mesh's store, so that the previous release refuses it. Every config server and every connected agent must run the new release. `meshctl status` shows whether the servers can still be rolled back.",
    )
    .addOption(yesOption())
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { terminal } = cli;
      const { v1 } = clientOf(cli, options);
      const { rollback } = await v1.status.$get();
      if (rollback?.isFinalized === false && options.yes !== true) {
        const statement = `ends the config servers' way back to ${rollback.release}`;
        await requireConfirmation(terminal, statement, "--yes");
      }
      const result = await v1.upgrades.finalize.$post();
      const { release, isChanged, disconnected } = result;
      const text = isChanged
        ? `the upgrade to ${release} is finalized`
        : `nothing to finalize: the mesh already needs ${release}`;
      await print(terminal, options.output, result, text);
      if (disconnected.length === 0) return;
      const hosts = formatList(disconnected, HOSTS_LISTED_MAX);
      terminal.err(`warning: these hosts are not connected, and may need an upgrade: ${hosts}`);
    });
  examples(command, "meshctl server finalize", "meshctl server finalize --yes");
};
