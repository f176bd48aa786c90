// Implements `meshctl host token`: lists and revokes join tokens.

import type { TokenView } from "#agent/api/operator/operator-api.ts";
import { labelsText } from "#agent/api/summary.ts";
import { usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { reportConfirmations } from "#cli/client/confirmations.ts";
import { flag } from "#cli/client/typed-routes.ts";
import { removalText } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";
import { addTokenCreate } from "./token-create.ts";

export const addToken: AddCommand = (program, cli) => {
  const token = program.command("token").summary("create, list and revoke join tokens");
  addList(token, cli);
  addRevoke(token, cli);
  addTokenCreate(token, cli);
};

const addList: AddCommand = (token, cli) => {
  const command = token
    .command("list")
    .summary("list the valid join tokens")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { tokens } = await clientOf(cli, options).v1.tokens.$get();
      const nowMs = cli.terminal.nowMs();
      const hasMore = tokens.some(
        (one) => (one.group ?? one.labels ?? one.removeAfterMs) !== undefined,
      );
      await print(cli.terminal, options.output, tokens, () => ({
        columns: [
          ...["id", "host", "service accounts", "made by", "ends in"],
          ...(hasMore ? ["group", "labels", "remove after"] : []),
        ],
        rows: tokens.map((one) => [
          one.id,
          one.host,
          one.serviceAccounts.join(", "),
          one.createdBy,
          shortDuration(one.expiresAtMs - nowMs),
          ...(hasMore
            ? [groupText(one), labelsText(one.labels), removalText(one.removeAfterMs)]
            : []),
        ]),
        empty: "no join token can be used now",
      }));
    });
  examples(command, "meshctl host token list");
};

const addRevoke: AddCommand = (token, cli) => {
  const command = token
    .command("revoke")
    .summary("revoke a group token or an unused host token")
    .argument("<id>", "id from `meshctl host token list`, not the token itself")
    .option(
      "--remove-hosts",
      "also remove all hosts that joined with this group token, even if it has expired",
    )
    .addOption(contextOption())
    .action(async (id, options) => {
      if (!/^[0-9a-f]{12}$/.test(id))
        throw usage("that is not the id of a join token", "`meshctl host token list` shows them");
      const client = clientOf(cli, options);
      const { remaining = [], removed = [] } = await client.v1.tokens[":id"].$delete({
        param: { id },
        query: { removeHosts: flag(options.removeHosts) },
      });
      const { terminal } = cli;
      terminal.out("the join token has ended: no host can join by it");
      for (const host of removed) terminal.out(`removed ${host}`);
      if (removed.length > 0) await reportConfirmations(client, terminal);
      if (remaining.length > 0)
        terminal.err(
          `hosts that joined with it remain members (${remaining.length}). To remove them: meshctl host token revoke ${id} --remove-hosts`,
        );
    });
  examples(
    command,
    "meshctl host token revoke 5e0f9a3b1c2d",
    "meshctl host token revoke 5e0f9a3b1c2d --remove-hosts",
  );
};

function groupText({ group }: TokenView): string {
  if (group === undefined) return "-";
  const from = group.from === undefined ? "" : `, from ${group.from.join(" ")}`;
  return `${group.name}: ${group.hosts} of ${group.hostsMax} hosts${from}`;
}
