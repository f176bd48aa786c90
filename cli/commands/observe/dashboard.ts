// Implements `meshctl dashboard`: prints the dashboard's URL, the CA to trust, or the token to log
// in with.

import type { Command } from "commander";
import { rootOf, splitAnchors } from "#agent/io/trust-anchor.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { caSha256Of } from "#cli/client/contexts.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

const defineDashboard = (program: Command) =>
  program
    .command("dashboard")
    .summary("print the dashboard's address and how to log in")
    .description(
      "Prints the dashboard's address and how to log in. The mesh's own CA signs the certificate at that address, so browsers warn. Do not import that CA into a browser, because it can sign any site's name. Give the server a trusted certificate with --dashboard-cert-file instead.",
    )
    .option("--token", "print the context's operator token, to paste into the dashboard")
    .option("--ca", "print the CA's certificate, for API clients such as curl and Prometheus")
    .addOption(outputOption())
    .addOption(contextOption());
type DashboardOptions = OptionsOf<typeof defineDashboard>;

export const addDashboard: AddCommand = (program, cli) => {
  const command = defineDashboard(program).action((options) => dashboard(cli, options));
  examples(
    command,
    "meshctl dashboard",
    "meshctl dashboard --token",
    "meshctl dashboard --ca > mesh-ca.pem",
  );
};

async function dashboard(cli: CommandContext, options: DashboardOptions): Promise<void> {
  const { terminal } = cli;
  const context = contextOf(cli, options);
  const { token, caPem } = context;
  if (options.token === true) {
    await refuseSession(cli, options);
    terminal.out(token);
  }
  const roots = splitAnchors(caPem).map(rootOf);
  if (options.ca === true) terminal.out(linesOf(roots.join("")));
  if (options.token === true || options.ca === true) return;
  const url = await clientOf(cli, options).dashboard();
  const rootSha256 = sha256OfCertificate(roots[0] ?? "") ?? "";
  await print(terminal, options.output, { url, rootSha256 }, () => ({
    columns: [],
    rows: [
      ["dashboard", url],
      ["root SHA-256", `${rootSha256} (as browsers show it)`],
      ["--ca-sha256", `${caSha256Of(context)} (for meshctl auth login)`],
      ["log in", "at your OpenID provider, or with an operator token: meshctl dashboard --token"],
      [
        "certificate",
        "browsers warn here; a server with --dashboard-cert-file serves a trusted one, by default on port 15011",
      ],
    ],
  }));
}

/**
 * The dashboard rejects a user's CLI session, which can change the mesh and must stay out of
 * browsers.
 */
async function refuseSession(cli: CommandContext, options: DashboardOptions): Promise<void> {
  const { operator, subjects } = await clientOf(cli, options).v1.login.$post();
  if (subjects === undefined) return;
  throw new CommandFailure(
    `${operator} logged in by OpenID Connect and has no operator token`,
    "open the page that `meshctl dashboard` names, and press the provider's button",
  );
}
