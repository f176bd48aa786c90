// Implements `meshctl cluster partner list` and `disconnect`.
import { typeOf } from "#agent/api/kinds.ts";
import type { FederationResponse, PartnerView } from "#agent/api/operator/federation.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

/** The command by which a partner connects this mesh. It holds no secret. */
export const connectLine = ({ servers, caSha256 }: FederationResponse): string =>
  `meshctl cluster partner connect NAME --server ${servers.slice(0, 8).join(",")} --ca-sha256 ${caSha256}`;

export const addPartnerList: AddCommand = (partner, cli) => {
  const command = partner
    .command("list")
    .summary("list partners and their services, and show how to connect")
    .description(
      "Lists each partner with its exported and imported services. It also prints the command by which a partner connects this mesh.",
    )
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const federation = await clientOf(cli, options).v1.federation.$get();
      await print(cli.terminal, options.output, federation, () => ({
        columns: ["partner", "state", "direction", "service", "ports", "endpoints"],
        rows: federation.partners.flatMap(rowsOf),
        empty: "no partner is connected",
      }));
      if (options.output !== "table") return;
      for (const { name, problem, notes } of federation.partners)
        for (const text of [problem ?? [], notes].flat()) cli.terminal.err(`${name}: ${text}`);
      cli.terminal.err(`a partner connects this mesh with \`${connectLine(federation)}\``);
    });
  examples(command, "meshctl cluster partner list");
};

function rowsOf({ name, state, exports, imports }: PartnerView): string[][] {
  const services = [
    ...exports.map((service) => ["export", service, "-", "-"]),
    ...imports.map(({ host, ports, endpoints }) => ["import", host, `${ports}`, `${endpoints}`]),
  ];
  const rows = services.length > 0 ? services : [["-", "-", "-", "-"]];
  return rows.map((row) => [name, state, ...row]);
}

export const addPartnerDisconnect: AddCommand = (partner, cli) => {
  const command = withChangeOptions(partner.command("disconnect"))
    .summary("remove a partner, and end its open connections")
    .description("Deletes the TrustDomain on all hosts at once, so calls fail in both directions.")
    .argument("<name>", "name of the partner")
    .action(async (name, options) => {
      const client = clientOf(cli, options);
      const { partners } = await client.v1.federation.$get();
      if (!partners.some((listed) => listed.name === name))
        throw new CommandFailure(
          `no partner is named ${name}`,
          "see `meshctl cluster partner list`",
        );
      const key = { ...typeOf("TrustDomain"), namespace: ROOT_NAMESPACE, name };
      const json = { documents: [], delete: [key] };
      const change: Change = { send: (query) => client.v1.apply.$post({ json, query }) };
      // Stages would leave the partner connected to most hosts meanwhile.
      const now = options.stageDuration === undefined && ({ now: true } as const);
      await runChange(cli.terminal, client, change, { ...options, ...now });
    });
  examples(command, "meshctl cluster partner disconnect acme");
};
