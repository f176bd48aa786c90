// Implements `meshctl host token create`: issues a join token for one host or for a scaling group.

import { type Command, Option } from "commander";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { isGrantableAccount, isHostName, isNamePattern } from "#agent/api/session/join-token.ts";
import { usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  collect,
  contextOption,
  type OptionsOf,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { addLabel, parseSeconds } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";
import type { TokenRequest } from "#registry/hosts/token-routes.ts";

const HOST_TTL_SECONDS = 3_600;

const groupOption = <Flags extends string>(flags: Flags, prose: string) =>
  new Option(flags, `with --group: ${prose}`).conflicts("host");

const defineCreate = (token: Command) =>
  token
    .command("create")
    .summary("create a join token for a host or a scaling group")
    .description(
      "Creates a single-use token for one host (--host), or a reusable token for a scaling group (--group). The token contains the server's address and the CA's hash, and grants the given service accounts. Treat it like a password.",
    )
    .option("--host <name>", "name of the host in the mesh")
    .addOption(
      new Option(
        "--group <name>",
        "name of a scaling group; requires --max-hosts and --ttl",
      ).conflicts(["host", "address"]),
    )
    .addOption(
      groupOption("--names <pattern>", "pattern for the host names, with one * (default: GROUP-*)"),
    )
    .addOption(
      groupOption("--max-hosts <count>", "maximum number of hosts at a time").argParser(
        parser("--max-hosts", wholeNumber(1, 10_000)),
      ),
    )
    .addOption(
      groupOption(
        "--from <cidr>",
        "accept only hosts from this address range; repeatable",
      ).argParser(collect),
    )
    .addOption(
      new Option(
        "--service-account <namespace/account>",
        "service account to grant, as NAMESPACE/ACCOUNT, or ACCOUNT for the namespace `default`; repeatable",
      )
        .argParser<readonly string[]>((text, before) => [...before, parseAccount(text)])
        .default([]),
    )
    .option("--label <name=value>", "label of the host, for `hostSelector`; repeatable", addLabel)
    .option(
      "--ttl <duration>",
      "lifetime of the token, up to 7d for a host and 366d for a group (default: 1h for a host)",
      (text) => parseSeconds("--ttl", text),
    )
    .option(
      "--remove-after <duration>",
      "remove the host after it has been disconnected for this long (default: never)",
      (text) => parseSeconds("--remove-after", text, "10s"),
    )
    .option(
      "--address <ip>",
      "address at which other hosts reach this host (default: the address that it joins from)",
    )
    .addOption(outputOption())
    .addOption(contextOption());
type CreateOptions = OptionsOf<typeof defineCreate>;

export const addTokenCreate: AddCommand = (token, cli) => {
  const create = defineCreate(token).action((options) => createToken(cli, options));
  examples(
    create,
    "meshctl host token create --host db-1 --service-account default/ratings",
    "meshctl host token create --host db-1 --service-account ratings | ssh root@db-1 meshctl join -",
    "meshctl host token create --group web --label role=web --service-account web --max-hosts 40 --ttl 90d --remove-after 15m",
  );
};

export function parseAccount(text: string): string {
  const account = text.includes("/") ? text : `${DEFAULT_NAMESPACE}/${text}`;
  if (!isGrantableAccount(account))
    throw usage(
      `${JSON.stringify(text)} is not a valid service account`,
      "write NAMESPACE/ACCOUNT",
    );
  return account;
}

async function createToken(cli: CommandContext, options: CreateOptions): Promise<void> {
  const { host, group, address, label, removeAfter } = options;
  const request: TokenRequest = {
    ...(group === undefined ? forHost(options) : forGroup(group, options)),
    serviceAccounts: options.serviceAccount,
    address,
    labels: label,
    removeAfterSeconds: removeAfter,
  };
  const created = await clientOf(cli, options).v1.tokens.$post({ json: request });
  await print(cli.terminal, options.output, created, created.token);
  if (options.output !== "table") return;
  cli.terminal.err(
    group === undefined
      ? `next, on ${host}: \`meshctl join -\`, then paste the token. It works once, and must not be an argument: others can read those`
      : "next, on each host: write the token to /etc/ironmesh/join-token (mode 600) and run `meshctl join --at-boot`. See /usr/share/doc/ironmesh/docs/tasks/scaling-groups.md",
  );
}

type Invited = Pick<TokenRequest, "host" | "ttlSeconds" | "group">;

function forHost({ host, ttl = HOST_TTL_SECONDS }: CreateOptions): Invited {
  if (host === undefined) throw usage("the token needs --host NAME or --group NAME");
  if (!isHostName(host))
    throw usage(
      `${JSON.stringify(host)} is not a valid host name`,
      host.includes("*") ? "a pattern needs --group and --names" : "use a-z, 0-9, - and .",
    );
  return { host, ttlSeconds: ttl };
}

/**
 * --ttl has no default, because a token that expires unnoticed in a launch template breaks the next
 * scale-out.
 */
function forGroup(
  name: string,
  { names = `${name}-*`, maxHosts, ttl, from }: CreateOptions,
): Invited {
  if (!isHostName(name) || name.includes("."))
    throw usage(`${JSON.stringify(name)} is not a valid group name`, "use a-z, 0-9 and -");
  if (!isNamePattern(names))
    throw usage(
      `${JSON.stringify(names)} is not a valid name pattern`,
      "write fixed text with one *, such as 'web-*'",
    );
  if (maxHosts === undefined || ttl === undefined)
    throw usage(
      "a group token needs --max-hosts and --ttl",
      "for example: --max-hosts 40 --ttl 90d",
    );
  return { host: names, ttlSeconds: ttl, group: { name, hostsMax: maxHosts, from } };
}
