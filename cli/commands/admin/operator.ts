// Implements `meshctl auth operator`: creates, lists, extends and revokes operators' tokens, and sets
// their roles.

import { Option } from "commander";
import { isOperatorName, type OperatorView } from "#agent/api/operator/operator-api.ts";
import { isRole, type Role, roleProblem } from "#agent/api/operator/roles.ts";
import { duration } from "#agent/api/options/duration-type.ts";
import { usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  contextOf,
  contextOption,
  outputOption,
  parser,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { type Context, caSha256Of, localAccess } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import { warnOfRevokedGroupTokens } from "#cli/commands/revoked-group-tokens.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";

const DAY_MS = 86_400_000;

interface TargetOptions extends ServerOptions {
  readonly stateDir?: string;
}

export const addOperator: AddCommand = (program, cli) => {
  const operator = program
    .command("operator")
    .summary("manage operators, their roles and their tokens")
    .description(
      "Each operator has roles, a token that expires, and a name that appears in the audit log. On the server's machine, root can use --state-dir instead of a token.",
    );
  addCreate(operator, cli);
  addList(operator, cli);
  addRoles(operator, cli);
  addExtend(operator, cli);
  addRevoke(operator, cli);
};

const addCreate: AddCommand = (operator, cli) => {
  const command = operator
    .command("create")
    .summary("create an operator and print its token")
    .argument("<name>", "name of the person or program, as shown in the audit log")
    .addOption(ttlOption("lifetime of the token, up to 366d"))
    .option(
      "--role <role>",
      "port-forward, read, write:NAMESPACE, tap:NAMESPACE or admin; repeatable; required, unless --replace keeps the current roles",
      addRole,
    )
    .addOption(new Option("--read-only", "same as --role read").conflicts("role"))
    .option("--replace", "issue a new token for an existing operator, and revoke the old one")
    .addOption(outputOption())
    .addOption(contextOption())
    .addOption(stateDirOption())
    .action(async (name, options) => {
      const { terminal } = cli;
      const request = {
        name: checked(name),
        ttlSeconds: Math.floor(options.ttl / 1000),
        roles: options.readOnly ? (["read"] as const) : options.role,
        replaces: options.replace === true,
      };
      // A server of 0.1.0 would create an admin.
      if (request.roles === undefined && !request.replaces)
        throw usage(
          `the new operator ${name} needs a role`,
          "add --role with port-forward, read, write:NAMESPACE, tap:NAMESPACE or admin",
        );
      const made = await clientFor(cli, options).v1.operators.$post({ json: request });
      await print(terminal, options.output, { name, ...made }, made.token);
      warnOfRevokedGroupTokens(terminal, made);
      if (made.remainingGroupTokens !== undefined)
        terminal.err(
          `${name}'s group tokens stay valid: ${made.remainingGroupTokens.join(", ")}. If the old token has leaked, run \`meshctl host token revoke ID\` for each`,
        );
      if (options.output !== "table") return;
      const context = contextFor(cli, options);
      terminal.err([
        `${name} has the roles ${made.roles.join(", ")}`,
        `${name}'s token, valid until ${day(made.expiresAtMs)}; it is not shown again. Next, then paste it:`,
        `  meshctl auth login ${context.server} --ca-sha256 ${caSha256Of(context)}`,
      ]);
    });
  examples(
    command,
    "meshctl auth operator create ann --role admin",
    "meshctl auth operator create shop-ci --role write:shop",
    "meshctl auth operator create grafana --read-only --ttl 366d",
    "sudo meshctl auth operator create ann --replace --state-dir /var/lib/ironmesh/server   # without any token",
  );
};

const addList: AddCommand = (operator, cli) => {
  const command = operator
    .command("list")
    .summary("list the operators, their roles and their expiry dates")
    .addOption(outputOption())
    .addOption(contextOption())
    .addOption(stateDirOption())
    .action(async (options) => {
      const { operators } = await clientFor(cli, options).v1.operators.$get();
      const nowMs = cli.terminal.nowMs();
      await print(cli.terminal, options.output, operators, () => ({
        columns: ["name", "roles", "made by", "made", "token ends"],
        rows: operators.map((one) => [
          one.name,
          one.roles.join(", "),
          one.createdBy ?? "server",
          day(one.createdAtMs),
          endOf(one, nowMs),
        ]),
        empty: "there is no operator",
      }));
    });
  examples(command, "meshctl auth operator list");
};

const addRoles: AddCommand = (operator, cli) => {
  const command = operator
    .command("roles")
    .summary("replace an operator's roles")
    .argument("<name>", "name of the operator")
    .argument("<role...>", "port-forward, read, write:NAMESPACE, tap:NAMESPACE or admin", addRole)
    .addOption(contextOption())
    .addOption(stateDirOption())
    .action(async (name, wanted, options) => {
      const response = await clientFor(cli, options).v1.operators[":name"].roles.$put({
        param: { name: checked(name) },
        json: { roles: wanted },
      });
      cli.terminal.out(`${name} has the roles ${response.roles.join(", ")}`);
      warnOfRevokedGroupTokens(cli.terminal, response);
    });
  examples(command, "meshctl auth operator roles ann write:shop write:search");
};

/** commander parser for a repeated role argument. */
export function addRole(text: string, before: readonly Role[] = []): readonly Role[] {
  if (isRole(text)) return [...before, text];
  throw usage(`the role ${JSON.stringify(text)} ${roleProblem(text)}`);
}

const addExtend: AddCommand = (operator, cli) => {
  const command = operator
    .command("extend")
    .summary("extend the lifetime of an operator's token")
    .argument("<name>", "name of the operator")
    .addOption(ttlOption("new lifetime, counted from now; it never shortens the token's life"))
    .addOption(contextOption())
    .addOption(stateDirOption())
    .action(async (name, options) => {
      const ttlSeconds = Math.floor(options.ttl / 1000);
      const { expiresAtMs } = await clientFor(cli, options).v1.operators[":name"].extend.$post({
        param: { name: checked(name) },
        json: { ttlSeconds },
      });
      cli.terminal.out(`${name}'s token is valid until ${day(expiresAtMs)}`);
    });
  examples(command, "meshctl auth operator extend ann --ttl 180d");
};

const addRevoke: AddCommand = (operator, cli) => {
  const command = operator
    .command("revoke")
    .summary("revoke an operator's token, sessions and unused join tokens")
    .argument("<name>", "name of the operator")
    .addOption(contextOption())
    .addOption(stateDirOption())
    .action((name, options) => revoke(cli, name, options));
  examples(
    command,
    "meshctl auth operator revoke ann",
    "sudo meshctl auth operator revoke admin --state-dir /var/lib/ironmesh/server",
  );
};

const stateDirOption = () =>
  new Option(
    "--state-dir <dir>",
    "state directory of the server on this machine; lets root work without a token",
  );

const contextFor = (cli: CommandContext, options: TargetOptions): Context => {
  const { stateDir, context } = options;
  if (stateDir === undefined) return contextOf(cli, options);
  if (context !== undefined)
    throw usage("--context and --state-dir name two servers", "leave one out");
  return localAccess(stateDir);
};
const clientFor = (cli: CommandContext, options: TargetOptions): ServerClient =>
  new ServerClient(contextFor(cli, options), (text) => cli.terminal.err(text));

const ttlOption = (prose: string) =>
  new Option("--ttl <duration>", prose)
    .argParser(parser("--ttl", duration("1s", "366d")))
    .default(90 * DAY_MS, "90d");

const checked = (name: string): string => {
  if (isOperatorName(name)) return name;
  throw usage("invalid operator name", "use 1 to 64 letters, digits, `.`, `_`, `@` or `-`");
};

function endOf({ expiresAtMs }: OperatorView, nowMs: number): string {
  if (expiresAtMs <= nowMs) return `has ended on ${day(expiresAtMs)}`;
  return `${day(expiresAtMs)} (in ${shortDuration(expiresAtMs - nowMs)})`;
}

async function revoke(cli: CommandContext, name: string, options: TargetOptions): Promise<void> {
  const { terminal } = cli;
  const response = await clientFor(cli, options).v1.operators[":name"].$delete({
    param: { name: checked(name) },
  });
  const { uninvited, made, left } = response;
  terminal.out(`${name} is no longer an operator`);
  if (uninvited.length > 0)
    terminal.err(
      `also revoked the unused join tokens that ${name} created for ${uninvited.join(", ")}`,
    );
  warnOfRevokedGroupTokens(terminal, response);
  if (made.length > 0)
    terminal.err(
      `${name} created the operators ${made.join(", ")}, which are still valid; if the token leaked, review \`meshctl auth audit\``,
    );
  if (left === 0)
    terminal.err(
      "no operator's token is valid any more. Make one as root on the server's machine: meshctl auth operator create NAME --role admin --state-dir /var/lib/ironmesh/server",
    );
}

const day = (ms: number): string => new Date(ms).toISOString().slice(0, 10);
