// Implements `meshctl resource secret order`: the config server obtains a certificate by ACME, and renews
// it.
import { type CredentialView, LETS_ENCRYPT } from "#agent/api/session/credentials.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { readInput } from "#cli/base/input-files.ts";
import { sendConfirmed, withConfirmOptions } from "#cli/change/broken-calls.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";
import type { OrderRequest } from "#registry/credentials/routes.ts";

const POLL_INTERVAL_MS = 500;
const WAIT_MAX_MS = 120_000;

export const addOrder: AddCommand = (secret, cli) => {
  const command = withConfirmOptions(secret.command("order"))
    .summary("order a certificate by ACME, with automatic renewal")
    .description(
      "Makes the config server order a certificate by ACME, and renew it after two thirds of its lifetime. The CA validates each name over HTTP on port 80. Each name must therefore resolve to hosts that serve a Gateway on that port.",
    )
    .argument("<name>", "name of the secret, as in a Gateway's `credentialName`")
    .option(
      "--host <name>",
      "name to certify; repeatable (default: the hosts of the Gateways that use the secret)",
      (text: string, before: readonly string[] = []) => [...before, text.toLowerCase()],
    )
    .option("--agree-to-terms", "agree to the CA's terms of service")
    .option("--email <address>", "contact address for the CA")
    .option("--acme-server <url>", `directory URL of the ACME server (default: ${LETS_ENCRYPT})`)
    .option(
      "--acme-ca <file>",
      "file with the PEM CA certificates that verify a private ACME server",
    )
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (name, options) => {
      const { terminal } = cli;
      const { host: hosts, email, acmeServer: directory, acmeCa, agreeToTerms } = options;
      const roots = acmeCa === undefined ? undefined : await readInput(acmeCa, terminal);
      const request: OrderRequest = {
        hosts,
        email,
        directory,
        roots,
        agreesToTerms: agreeToTerms === true,
      };
      const client = clientOf(cli, options);
      const { credential: before, warnings } = await sendConfirmed(terminal, options, (query) =>
        client.v1.secrets[":name"].order.$post({ param: { name }, query, json: request }),
      );
      for (const warning of warnings) terminal.err(`warning: ${warning}`);
      const got = await awaitCertificate(cli, client, before);
      await print(
        terminal,
        options.output,
        got,
        `secret ${name} has a certificate for ${got.certificate?.names.join(", ")}, and is renewed by itself`,
      );
    });
  examples(
    command,
    "meshctl resource secret order shop --agree-to-terms",
    "meshctl resource secret order shop --host shop.example.com --host www.example.com --agree-to-terms",
  );
};

/** Polls until the certificate is issued. The server continues to retry after this gives up. */
async function awaitCertificate(
  { terminal }: CommandContext,
  client: ServerClient,
  before: CredentialView,
): Promise<CredentialView> {
  const { name } = before;
  const untilMs = terminal.nowMs() + WAIT_MAX_MS;
  while (terminal.nowMs() < untilMs) {
    const { credentials } = await client.v1.secrets.$get();
    const now = credentials.find((one) => one.name === name);
    if (now?.order === undefined)
      throw new CommandFailure(`secret ${name} was replaced or deleted meanwhile`);
    if (now.order.problem !== undefined)
      throw new CommandFailure(
        `the authority gave no certificate: ${now.order.problem}`,
        "check that each name resolves to hosts that serve the Gateway, and that port 80 is open. The server retries; see `meshctl resource secret list`",
      );
    if (now.certificate !== undefined && now.order.isDue !== true) return now;
    await terminal.sleep(POLL_INTERVAL_MS);
  }
  throw new CommandFailure(
    `secret ${name} has no certificate yet`,
    "the server keeps retrying; `meshctl resource secret list` shows the state",
  );
}
