// Implements `meshctl oidc`: configures the OpenID provider for user logins, and the roles of its
// groups.

import { readFileSync } from "node:fs";
import { Option } from "commander";
import {
  CALLBACK_PATH,
  isSubject,
  type ProviderView,
  SUBJECT_FORMS,
} from "../../../agent/api/operator/oidc.ts";
import type { Role } from "../../../agent/api/operator/roles.ts";
import { parseDuration } from "../../../agent/api/schema/duration.ts";
import { usage } from "../../base/failure.ts";
import { readSecret } from "../../base/secret.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOf,
  examples,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import { clean, print, shortDuration } from "../../output/output.ts";
import { warnOfRevokedGroupTokens } from "../revoked-group-tokens.ts";
import { addRole } from "./operator.ts";

type CommonOptions = ServerOptions & OutputOptions;
interface SetOptions extends CommonOptions {
  readonly issuer: string;
  readonly clientId: string;
  readonly clientSecretFile?: string;
  readonly publicClient?: true;
  readonly caFile?: string;
  readonly url?: readonly string[];
  readonly scopes: string;
  readonly groupsClaim: string;
  readonly session: string;
  readonly deviceFlow: boolean;
}

export const addOidc: AddCommand = (program, cli) => {
  const oidc = program
    .command("oidc")
    .summary("let people log in at your OpenID Connect provider")
    .description(
      "Sets the provider at which people log in (`meshctl login --oidc`, and the dashboard), and gives roles to its groups. A person without a binding has no access.",
    );
  for (const add of [addSet, addShow, addBindings, addSessions, addRemove]) add(oidc, cli);
};

const addSet: AddCommand = (oidc, cli) => {
  const command = oidc
    .command("set")
    .summary("set the provider; replaces all settings and keeps the bindings")
    .requiredOption("--issuer <url>", "exactly as the provider's discovery document has it")
    .requiredOption("--client-id <id>", "of the client that you registered for the mesh")
    .option("--client-secret-file <file>", "file with the client's secret; - for standard input")
    .addOption(
      new Option("--public-client", "the client has no secret").conflicts("clientSecretFile"),
    )
    .option(
      "--url <url>",
      "where browsers reach the server; repeat it for several (default: this context's server)",
      (url: string, before: readonly string[] = []) => [...before, URL.parse(url)?.origin ?? url],
    )
    .option("--scopes <scopes>", "to ask for beside openid, separated by commas", "email,profile")
    .option("--groups-claim <claim>", "claim with the groups; may be a path with dots", "groups")
    .option("--session <duration>", "how long a login lasts: 1m to 168h", "8h")
    .option("--ca-file <file>", "CAs of the provider's certificate (default: the server machine's)")
    .option("--no-device-flow", "always let the CLI ask for a pasted answer")
    .action((options: SetOptions) => set(cli, options));
  withServer(withOutput(command));
  examples(
    command,
    "meshctl oidc set --issuer https://id.example.com/realms/staff --client-id ironmesh --client-secret-file -",
  );
};

async function set(cli: CommandContext, options: SetOptions): Promise<void> {
  const { issuer, clientId, clientSecretFile, caFile, groupsClaim } = options;
  const session = parseDuration(options.session);
  if (!session.ok) throw usage(`--session ${session.error}`);
  if (clientSecretFile === undefined && options.publicClient !== true)
    throw usage("the client's secret is missing", "give --client-secret-file, or --public-client");
  const view = await clientOf(cli, options).setProvider({
    ...{ issuer, clientId, groupsClaim },
    clientSecret:
      clientSecretFile && (await readSecret(cli.terminal, "client secret", clientSecretFile)),
    caPem: caFile && readFileSync(caFile, "utf8"),
    urls: options.url ?? [new URL(contextOf(cli, options).server).origin],
    scopes: options.scopes.split(/[, ]+/).filter(Boolean),
    sessionSeconds: Math.floor(session.value / 1000),
    hasDeviceFlow: options.deviceFlow,
  });
  await show(cli, options, view);
  cli.terminal.err("Register each redirect URI at the provider.");
  if (view.bindings.length === 0)
    cli.terminal.err("No person has a role yet. Next: meshctl oidc bind group:NAME admin");
}

const addShow: AddCommand = (oidc, cli) => {
  const command = oidc
    .command("show")
    .summary("show the provider and the bindings")
    .action(async (options: CommonOptions) =>
      show(cli, options, await clientOf(cli, options).provider()),
    );
  withServer(withOutput(command));
  examples(command, "meshctl oidc show");
};

const show = (
  { terminal }: CommandContext,
  { output }: CommonOptions,
  view: ProviderView,
): Promise<void> =>
  print(terminal, output, view, () => ({
    columns: [],
    rows: [
      ["issuer", `${view.issuer}${view.hasCa ? " (with its own CA)" : ""}`],
      ["client", `${view.clientId} (${view.hasClientSecret ? "with a secret" : "public"})`],
      ...view.urls.map((url) => ["redirect URI", url + CALLBACK_PATH]),
      ["scopes", ["openid", ...view.scopes].join(", ")],
      ["groups claim", view.groupsClaim],
      ["session", shortDuration(view.sessionSeconds * 1000)],
      ["device flow", view.hasDeviceFlow ? "if the provider allows it" : "no"],
      ...view.bindings.map(({ subject, roles }) => [subject, roles.join(", ")]),
    ],
    empty: "",
  }));

function parseSubject(text: string): string {
  if (isSubject(text)) return text;
  throw usage(`the subject ${JSON.stringify(text)} ${SUBJECT_FORMS}`);
}

const addBindings: AddCommand = (oidc, cli) => {
  const change = async (subject: string, roles: readonly Role[], options: ServerOptions) => {
    const bound = await clientOf(cli, options).bind({ subject, roles });
    cli.terminal.out(`${bound.subject} has ${bound.roles.join(", ") || "no role"}`);
  };
  const bind = oidc
    .command("bind")
    .summary("set the roles of a group or a person; open sessions follow at once")
    .argument(
      "<subject>",
      "group:NAME, email:ADDRESS (if the provider verified it) or sub:ID",
      parseSubject,
    )
    .argument("<role...>", "read, write:NAMESPACE, tap:NAMESPACE or admin", addRole)
    .action(change);
  examples(
    withServer(bind),
    "meshctl oidc bind group:platform admin",
    "meshctl oidc bind group:shop-team write:shop",
  );
  const unbind = oidc
    .command("unbind")
    .summary("remove the roles of a group or a person")
    .argument("<subject>", "as `meshctl oidc show` lists it", parseSubject)
    .action((subject: string, options: ServerOptions) => change(subject, [], options));
  examples(withServer(unbind), "meshctl oidc unbind group:shop-team");
};

const addSessions: AddCommand = (oidc, cli) => {
  const { terminal } = cli;
  const list = oidc
    .command("sessions")
    .summary("list the people who are logged in")
    .action(async (options: CommonOptions) => {
      const { sessions } = await clientOf(cli, options).sessions();
      await print(terminal, options.output, sessions, () => ({
        columns: ["operator", "roles", "in", "ends in"],
        rows: sessions.map(({ operator, roles, isPage, expiresAtMs }) => [
          ...[operator, roles.join(", ") || "none", isPage ? "page" : "CLI"],
          shortDuration(expiresAtMs - terminal.nowMs()),
        ]),
        empty: "no person is logged in",
      }));
    });
  examples(withServer(withOutput(list)), "meshctl oidc sessions");
  const revoke = oidc
    .command("revoke")
    .summary("end a person's sessions and unused join tokens at once")
    .argument("<operator>", "as `meshctl oidc sessions` lists it")
    .action(async (name: string, options: ServerOptions) => {
      const response = await clientOf(cli, options).endSessions(name);
      const { ended, made } = response;
      terminal.out(
        `ended ${ended} sessions of ${clean(name)}; the provider can still log the person in again`,
      );
      warnOfRevokedGroupTokens(terminal, response);
      if (made.length > 0)
        terminal.err(
          `the person made these operators, whose tokens stay valid: ${made.join(", ")}`,
        );
    });
  examples(withServer(revoke), "meshctl oidc revoke oidc:ann@example.com");
};

const addRemove: AddCommand = (oidc, cli) => {
  const command = oidc
    .command("remove")
    .summary("remove the provider with all bindings and sessions; operator tokens stay")
    .action(async (options: ServerOptions) => {
      await clientOf(cli, options).removeProvider();
      cli.terminal.out("removed the provider, its bindings and all sessions");
    });
  examples(withServer(command), "meshctl oidc remove");
};
