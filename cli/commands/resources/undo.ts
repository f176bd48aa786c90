// Implements `meshctl resource undo`: reverts the resources of one audited change.
import { CHANGE_ID } from "#agent/api/operator/audit.ts";
import { usage } from "#cli/base/failure.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import { type AddCommand, clientOf } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";

export const addUndo: AddCommand = (program, cli) => {
  const command = withChangeOptions(program.command("undo"))
    .summary("revert one change of resources")
    .description(
      "Atomically restores the resources that one change created, updated or deleted. It fails if one of them has changed again since. An undo is a new change, and needs the same role as `meshctl apply`. Only an admin can restore hidden values, such as headers, that another operator or an older change removed.",
    )
    .argument("<version>", "version from `meshctl auth audit`, or the id that the dashboard shows")
    .action(async (id, options) => {
      if (!CHANGE_ID.test(id))
        throw usage(
          `${JSON.stringify(id)} is not a version`,
          "`meshctl auth audit` lists the versions",
        );
      const client = clientOf(cli, options);
      const change: Change = {
        send: (how) => client.v1.changes[":id"].undo.$post({ param: { id }, query: how }),
      };
      await runChange(cli.terminal, client, change, options);
    });
  examples(command, "meshctl resource undo 42 --dry-run", "meshctl resource undo 42 --wait");
};
