// Implements `meshctl host grant`: lists and changes the service accounts that each host may hold.

import { isHostName } from "#agent/api/session/join-token.ts";
import { usage } from "#cli/base/failure.ts";
import {
  type ConfirmOptions,
  sendConfirmed,
  withConfirmOptions,
} from "#cli/change/broken-calls.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OutputOptions,
  outputOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { reportConfirmations } from "#cli/client/confirmations.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";
import type { GrantRequest } from "#registry/hosts/grant-routes.ts";
import { parseAccount } from "./token-create.ts";

type GrantOptions = OutputOptions & ServerOptions & ConfirmOptions;

const VERBS: Readonly<Record<"add" | "remove" | "set", string>> = {
  add: "grant service accounts to a host",
  remove: "revoke service accounts from a host",
  set: "replace the service accounts of a host, except a team's",
};

export const addGrant: AddCommand = (program, cli) => {
  const grant = program
    .command("grant")
    .summary("manage the service accounts that hosts may use")
    .description(
      "A host receives certificates only for the service accounts that it is granted. A change needs no new join. Revoking an account ends its endpoints, certificates and connections on that host immediately.",
    );
  const list = grant
    .command("list")
    .summary("list the service accounts of each host")
    .argument("[host]", "show only this host")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (host, options) => {
      const { hosts } = await clientOf(cli, options).v1.grants.$get();
      const selected = hosts.filter((one) => host === undefined || one.host === host);
      await print(cli.terminal, options.output, selected, () => ({
        columns: ["host", "service accounts"],
        rows: selected.map((one) => [one.host, one.serviceAccounts.join(", ") || "-"]),
        empty:
          host === undefined
            ? "no host has joined yet; `meshctl host token create --host NAME` invites one"
            : `no host ${JSON.stringify(host)} has joined`,
      }));
    });
  examples(list, "meshctl host grant list", "meshctl host grant list db-1 -o json");
  for (const change of ["add", "remove", "set"] as const) {
    const command = withConfirmOptions(grant.command(change))
      .summary(VERBS[change])
      .argument("<host>", "name of the host")
      .argument(
        change === "set" ? "[accounts...]" : "<accounts...>",
        "service accounts, as NAMESPACE/ACCOUNT, or ACCOUNT for the namespace `default`",
      )
      .addOption(outputOption())
      .addOption(contextOption())
      .action((host, accounts, options) =>
        changeGrant(cli, host, { change, serviceAccounts: accounts.map(parseAccount) }, options),
      );
    examples(command, `meshctl host grant ${change} db-1 default/ratings`);
  }
};

async function changeGrant(
  cli: CommandContext,
  host: string,
  request: GrantRequest,
  options: GrantOptions,
): Promise<void> {
  if (!isHostName(host)) throw usage(`${JSON.stringify(host)} is not a valid host name`);
  const client = clientOf(cli, options);
  const response = await sendConfirmed(cli.terminal, options, (query) =>
    client.v1.hosts[":name"].grants.$post({ param: { name: host }, query, json: request }),
  );
  const { serviceAccounts, isChanged } = response;
  const mayRevoke = isChanged && request.change !== "add";
  const hosts = mayRevoke ? await reportConfirmations(client, cli.terminal) : {};
  await print(
    cli.terminal,
    options.output,
    { ...response, ...hosts },
    `${host} ${isChanged ? "may now hold" : "already held"} ${serviceAccounts.join(", ") || "no service account"}`,
  );
}
