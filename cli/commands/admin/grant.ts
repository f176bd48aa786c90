// Implements `meshctl grant`: lists and changes the service accounts that each host may hold.
import type { GrantRequest } from "../../../agent/api/operator/operator-api.ts";
import { isHostName } from "../../../agent/api/session/join-token.ts";
import { usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  examples,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import { print } from "../../output/output.ts";
import { parseAccount } from "./token-create.ts";

type GrantOptions = OutputOptions & ServerOptions;

const VERBS: Readonly<Record<GrantRequest["change"], string>> = {
  add: "let a host hold more service accounts",
  remove:
    "take service accounts from a host; its certificates for them end within 24 h, its endpoints at once",
  set: "let a host hold these service accounts and no others",
};

export const addGrant: AddCommand = (program, cli) => {
  const grant = program
    .command("grant")
    .description("Service accounts that joined hosts may hold. A change needs no new join.");
  const list = grant
    .command("list")
    .summary("show what each host may hold")
    .argument("[host]", "only this one")
    .action((host: string | undefined, options: GrantOptions) => listGrants(cli, host, options));
  withServer(withOutput(list));
  examples(list, "meshctl grant list", "meshctl grant list db-1 -o json");
  for (const change of ["add", "remove", "set"] as const) {
    const command = grant
      .command(change)
      .summary(VERBS[change])
      .argument("<host>", "its name in the mesh")
      .argument(
        change === "set" ? "[accounts...]" : "<accounts...>",
        "NAMESPACE/ACCOUNT (namespace default if left out)",
      )
      .action((host: string, accounts: readonly string[], options: GrantOptions) =>
        changeGrant(cli, host, { change, serviceAccounts: accounts.map(parseAccount) }, options),
      );
    withServer(withOutput(command));
    examples(command, `meshctl grant ${change} db-1 default/ratings`);
  }
};

async function listGrants(
  cli: CommandContext,
  host: string | undefined,
  options: GrantOptions,
): Promise<void> {
  const { hosts } = await clientOf(cli, options).grants();
  const selected = hosts.filter((one) => host === undefined || one.host === host);
  await print(cli.terminal, options.output, selected, () => ({
    columns: ["host", "service accounts"],
    rows: selected.map((one) => [one.host, one.serviceAccounts.join(", ") || "-"]),
    empty:
      host === undefined
        ? "no host has joined yet; `meshctl token create --host NAME` invites one"
        : `no host ${JSON.stringify(host)} has joined`,
  }));
}

async function changeGrant(
  cli: CommandContext,
  host: string,
  request: GrantRequest,
  options: GrantOptions,
): Promise<void> {
  if (!isHostName(host)) throw usage(`${JSON.stringify(host)} is no host name`);
  const response = await clientOf(cli, options).changeGrant(host, request);
  const { serviceAccounts, isChanged } = response;
  await print(cli.terminal, options.output, response, () => ({
    columns: [],
    rows: [],
    empty: `${host} ${isChanged ? "may now hold" : "already held"} ${serviceAccounts.join(", ") || "no service account"}`,
  }));
}
