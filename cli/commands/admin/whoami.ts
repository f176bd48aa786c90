// Implements `meshctl auth whoami` and `meshctl auth logout`.
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOf,
  contextOption,
  outputOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { contextsFile, readContexts, writeContexts } from "#cli/client/contexts.ts";
import { Refusal } from "#cli/client/server-client.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

export const addWhoami: AddCommand = (program, cli) => {
  const command = program
    .command("whoami")
    .summary("show your operator name, roles and groups")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const self = await clientOf(cli, options).v1.login.$post();
      const { operator, roles, expiresAtMs, subjects = [] } = self;
      await print(cli.terminal, options.output, self, () => ({
        columns: [],
        rows: [
          ["operator", operator],
          ["roles", roles.join(", ") || "none"],
          ...(expiresAtMs === undefined ? [] : [["until", new Date(expiresAtMs).toISOString()]]),
          ...subjects.map((subject) => ["subject", subject]),
        ],
      }));
    });
  examples(command, "meshctl auth whoami");
};

export const addLogout: AddCommand = (program, cli) => {
  const command = program
    .command("logout")
    .summary("log out of a config server")
    .description(
      "Removes the token from the context, and ends an OpenID Connect session at the server. An operator token stays valid until `meshctl auth operator revoke` revokes it.",
    )
    .addOption(contextOption())
    .action((options) => logout(cli, options));
  examples(command, "meshctl auth logout");
};

/** The context keeps its server and CA, so that the next login needs neither. */
async function logout(cli: CommandContext, options: ServerOptions): Promise<void> {
  const { terminal } = cli;
  const { token } = contextOf(cli, options);
  const { hasEnded } = await clientOf(cli, options)
    .v1.logout.$post()
    .catch((error: unknown) => {
      if (!(error instanceof Refusal) || error.code !== "unauthorized") throw error;
      return { hasEnded: true };
    });
  const file = contextsFile(terminal.env);
  const { current, contexts } = readContexts(file);
  const updated = Object.entries(contexts).map(
    ([name, one]) => [name, one.token === token ? { ...one, token: "" } : one] as const,
  );
  writeContexts(file, { current, contexts: Object.fromEntries(updated) });
  terminal.out(
    hasEnded
      ? "logged out"
      : "logged out; the operator token stays valid until `meshctl auth operator revoke` ends it",
  );
}
