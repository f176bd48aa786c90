// Implements `meshctl auth oidc`: configures the OpenID provider for user logins, and the roles of its
// groups.

import { type Command, Option } from "commander";
import {
  CALLBACK_PATH,
  isSubject,
  type ProviderView,
  SUBJECT_FORMS,
} from "#agent/api/operator/oidc.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { usage } from "#cli/base/failure.ts";
import { readSecret } from "#cli/base/secret.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOf,
  contextOption,
  type OptionsOf,
  type OutputOptions,
  outputOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { parseSeconds } from "#cli/commands/host-settings.ts";
import { warnOfRevokedGroupTokens } from "#cli/commands/revoked-group-tokens.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";
import { addRole } from "./operator.ts";

type CommonOptions = ServerOptions & OutputOptions;

export const addOidc: AddCommand = (program, cli) => {
  const oidc = program
    .command("oidc")
    .summary("configure login through an OpenID Connect provider")
    .description(
      "Configures the provider for `meshctl auth login --oidc` and the dashboard, and binds roles to its groups and users. A user without a binding has no access.",
    );
  for (const add of [addSet, addShow, addBindings, addSessions, addRemove]) add(oidc, cli);
};

const defineSet = (oidc: Command) =>
  oidc
    .command("set")
    .summary("configure the provider")
    .description("Replaces all settings of the provider. The role bindings stay.")
    .requiredOption("--issuer <url>", "issuer URL, exactly as in the provider's discovery document")
    .requiredOption("--client-id <id>", "id of the client that you registered for the mesh")
    .option("--client-secret-file <file>", "file with the client secret, or - for standard input")
    .addOption(
      new Option("--public-client", "use a client without a secret").conflicts("clientSecretFile"),
    )
    .option(
      "--url <url>",
      "address at which browsers reach the server; repeatable (default: the context's server)",
      (url: string, before: readonly string[] = []) => [...before, URL.parse(url)?.origin ?? url],
    )
    .option(
      "--scopes <scopes>",
      "comma-separated scopes to request besides openid",
      "email,profile",
    )
    .option(
      "--groups-claim <claim>",
      "claim that lists the user's groups; may be a dotted path",
      "groups",
    )
    .option("--session <duration>", "lifetime of a session, from 1m to 168h", "8h")
    .option(
      "--ca-file <file>",
      "file with the CA certificates that verify the provider (default: the server's system roots)",
    )
    .option(
      "--no-device-flow",
      "disable the device flow, so that users always paste the browser's response",
    )
    .addOption(outputOption())
    .addOption(contextOption());
type SetOptions = OptionsOf<typeof defineSet>;

const addSet: AddCommand = (oidc, cli) => {
  const command = defineSet(oidc).action((options) => set(cli, options));
  examples(
    command,
    "meshctl auth oidc set --issuer https://id.example.com/realms/staff --client-id ironmesh --client-secret-file -",
  );
};

async function set(cli: CommandContext, options: SetOptions): Promise<void> {
  const { issuer, clientId, clientSecretFile, caFile, groupsClaim } = options;
  const sessionSeconds = parseSeconds("--session", options.session, "1m", "168h");
  if (clientSecretFile === undefined && options.publicClient !== true)
    throw usage("the client's secret is missing", "give --client-secret-file, or --public-client");
  const view = await clientOf(cli, options).v1.oidc.$put({
    json: {
      issuer,
      clientId,
      groupsClaim,
      clientSecret:
        clientSecretFile && (await readSecret(cli.terminal, "client secret", clientSecretFile)),
      caPem: caFile && readBoundedText(caFile),
      urls: options.url ?? [new URL(contextOf(cli, options).server).origin],
      scopes: options.scopes.split(/[, ]+/).filter(Boolean),
      sessionSeconds,
      hasDeviceFlow: options.deviceFlow,
    },
  });
  await show(cli, options, view);
  cli.terminal.err("Register each redirect URI at the provider.");
  if (view.bindings.length === 0)
    cli.terminal.err("No person has a role yet. Next: meshctl auth oidc bind group:NAME admin");
}

const addShow: AddCommand = (oidc, cli) => {
  const command = oidc
    .command("show")
    .summary("show the provider's settings and the role bindings")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => show(cli, options, await clientOf(cli, options).v1.oidc.$get()));
  examples(command, "meshctl auth oidc show");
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
  }));

function parseSubject(text: string): string {
  if (isSubject(text)) return text;
  throw usage(`the subject ${JSON.stringify(text)} ${SUBJECT_FORMS}`);
}

const addBindings: AddCommand = (oidc, cli) => {
  const change = async (subject: string, roles: readonly Role[], options: ServerOptions) => {
    const bound = await clientOf(cli, options).v1.oidc.bindings.$put({ json: { subject, roles } });
    cli.terminal.out(`${bound.subject} has ${bound.roles.join(", ") || "no role"}`);
  };
  const bind = oidc
    .command("bind")
    .summary("set the roles of a group or a user")
    .description(
      "Sets the roles of a group or a user. Open sessions get the new roles immediately.",
    )
    .argument(
      "<subject>",
      "group:NAME, sub:ID, or email:ADDRESS for an address that the provider has verified",
      parseSubject,
    )
    .argument("<role...>", "port-forward, read, write:NAMESPACE, tap:NAMESPACE or admin", addRole)
    .addOption(contextOption())
    .action(change);
  examples(
    bind,
    "meshctl auth oidc bind group:platform admin",
    "meshctl auth oidc bind group:shop-team write:shop",
  );
  const unbind = oidc
    .command("unbind")
    .summary("remove the roles of a group or a user")
    .argument("<subject>", "subject, as listed by `meshctl auth oidc show`", parseSubject)
    .addOption(contextOption())
    .action((subject, options) => change(subject, [], options));
  examples(unbind, "meshctl auth oidc unbind group:shop-team");
};

const addSessions: AddCommand = (oidc, cli) => {
  const { terminal } = cli;
  const list = oidc
    .command("sessions")
    .summary("list the open sessions of users and pipelines")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { sessions } = await clientOf(cli, options).v1.oidc.sessions.$get();
      await print(terminal, options.output, sessions, () => ({
        columns: ["operator", "roles", "in", "ends in"],
        rows: sessions.map(({ operator, roles, isPage, expiresAtMs }) => [
          ...[operator, roles.join(", ") || "none", isPage ? "page" : "CLI"],
          shortDuration(expiresAtMs - terminal.nowMs()),
        ]),
        empty: "no user or pipeline is logged in",
      }));
    });
  examples(list, "meshctl auth oidc sessions");
  const revoke = oidc
    .command("revoke")
    .summary("revoke a user's or pipeline's sessions and unused join tokens")
    .argument(
      "<operator>",
      "name of the user or pipeline, as listed by `meshctl auth oidc sessions`",
    )
    .addOption(contextOption())
    .action(async (name, options) => {
      const response = await clientOf(cli, options).v1.oidc.sessions[":operator"].$delete({
        param: { operator: name },
      });
      const { ended, made } = response;
      terminal.out(`ended ${ended} sessions of ${name}; its binding still allows a new login`);
      warnOfRevokedGroupTokens(terminal, response);
      if (made.length > 0)
        terminal.err(`${name} made these operators, whose tokens stay valid: ${made.join(", ")}`);
    });
  examples(revoke, "meshctl auth oidc revoke oidc:ann@example.com");
};

const addRemove: AddCommand = (oidc, cli) => {
  const command = oidc
    .command("remove")
    .summary("remove the provider, its bindings and its users' sessions")
    .description(
      "Removes the provider, its role bindings and its users' sessions. Operator tokens and pipelines stay valid.",
    )
    .addOption(contextOption())
    .action(async (options) => {
      await clientOf(cli, options).v1.oidc.$delete();
      cli.terminal.out("removed the provider, its bindings and its users' sessions");
    });
  examples(command, "meshctl auth oidc remove");
};
