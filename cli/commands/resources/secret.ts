// Implements `meshctl resource secret`: creates, lists and deletes the gateway certificates that the config
// server distributes.

import type { Command } from "commander";
import { INPUT_BYTES_MAX } from "#agent/api/input-limits.ts";
import { CREDENTIAL_NAME, type CredentialView } from "#agent/api/session/credentials.ts";
import { usage } from "#cli/base/failure.ts";
import { readInput } from "#cli/base/input-files.ts";
import { sendConfirmed, withConfirmOptions } from "#cli/change/broken-calls.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { type NamedCredential, readSecrets } from "#cli/commands/secret-files.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";
import { addOrder } from "./secret-order.ts";

export const addSecret: AddCommand = (program, cli) => {
  const secret = program
    .command("secret")
    .summary("manage TLS certificates and client secrets")
    .description(
      "The config server stores the certificates of gateways, and sends each one only to the hosts that need it.",
    );
  addCreate(secret, cli);
  addOrder(secret, cli);
  const list = secret
    .command("list")
    .summary("list the secrets, their expiry times and their hosts")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { credentials } = await clientOf(cli, options).v1.secrets.$get();
      const nowMs = cli.terminal.nowMs();
      await print(cli.terminal, options.output, credentials, () => ({
        columns: ["name", "for", "issuer", "ends in", "hosts", "changed by"],
        rows: credentials.map(({ name, certificate, hosts, changedBy, ...others }) => [
          name,
          certificate?.names.join(", ") ?? purposeText(others),
          certificate?.issuer ?? "-",
          certificate === undefined ? "-" : endsIn(certificate.notAfterMs - nowMs),
          hosts.join(", ") || "-",
          changedBy,
        ]),
        empty: "the config server keeps no secrets; `meshctl resource secret create` gives it one",
      }));
      for (const { name, order } of credentials)
        if (order?.problem !== undefined)
          cli.terminal.err(
            `warning: ${name}: no certificate by ACME: ${order.problem}; next try in ${shortDuration((order.nextMs ?? nowMs) - nowMs)}`,
          );
    });
  examples(list, "meshctl resource secret list");
  const remove = withConfirmOptions(secret.command("delete"))
    .summary("delete a secret from the server and from all hosts")
    .argument("<name>", "name of the secret")
    .addOption(contextOption())
    .action(async (name, options) => {
      const client = clientOf(cli, options);
      await sendConfirmed(cli.terminal, options, (query) =>
        client.v1.secrets[":name"].$delete({ param: { name }, query }),
      );
      cli.terminal.out(`secret ${name} is deleted; hosts remove it within a minute or two`);
    });
  examples(remove, "meshctl resource secret delete shop");
};

const defineCreate = (secret: Command) =>
  withConfirmOptions(secret.command("create"))
    .summary("upload or replace a certificate or a client secret")
    .description(
      "Uploads a certificate and its key. The server sends them to the hosts that serve a Gateway with `credentialName: NAME`. If the secret exists, new connections use the new certificate, and open connections stay open. A replacement that would fail handshakes or logins needs a confirmation.",
    )
    .argument(
      "[name]",
      "name of the secret, as in a Gateway's `credentialName` (default: with -f, the Secret's name)",
    )
    .option("--cert <file>", "file with the PEM certificate chain, such as fullchain.pem")
    .option("--key <file>", "file with the PEM private key, without a passphrase")
    .option(
      "--ca <file>",
      "file with the PEM CA certificates that verify clients for mode MUTUAL, or an OpenID provider",
    )
    .option(
      "--client-secret <file>",
      "file with the client secret of an OIDCAuthentication; a new one ends its sessions",
    )
    .option(
      "-f, --filename <file>",
      "read Kubernetes Secrets from this YAML file instead, or - for standard input",
    )
    .addOption(outputOption())
    .addOption(contextOption());
type CreateOptions = OptionsOf<typeof defineCreate>;

const addCreate: AddCommand = (secret, cli) => {
  const command = defineCreate(secret).action((name, options) => create(cli, name, options));
  examples(
    command,
    "meshctl resource secret create shop --cert fullchain.pem --key privkey.pem",
    "kubectl get secret -n istio-system shop -o yaml | meshctl resource secret create -f -",
  );
};

async function create(
  cli: CommandContext,
  name: string | undefined,
  options: CreateOptions,
): Promise<void> {
  const { terminal } = cli;
  const given = await readGiven(cli, name, options);
  const client = clientOf(cli, options);
  for (const { name: called, ...parts } of given) {
    if (!CREDENTIAL_NAME.test(called))
      throw usage(
        `${JSON.stringify(called)} is not a valid name for a secret`,
        "use a-z, 0-9, - and .",
      );
    const { credential, isNew, isUnchanged, warnings } = await sendConfirmed(
      terminal,
      options,
      (query) => client.v1.secrets[":name"].$put({ param: { name: called }, query, json: parts }),
    );
    for (const warning of warnings) terminal.err(`warning: ${called}: ${warning}`);
    await print(
      terminal,
      options.output,
      credential,
      `secret ${called} is ${isNew ? "created" : isUnchanged ? "unchanged" : "replaced"}${hostsText(credential)}`,
    );
  }
}

const purposeText = ({ order, hasClientSecret }: Partial<CredentialView>): string =>
  order ? "ordered" : hasClientSecret ? "OpenID Connect" : "authorities of clients";

const hostsText = ({ name, hosts, hasClientSecret }: CredentialView): string =>
  hosts.length === 0
    ? `; no host needs it yet: ${hasClientSecret ? "an OIDCAuthentication" : "a Gateway"} names it by \`credentialName: ${name}\``
    : `, for ${hosts.join(", ")}`;

async function readGiven(
  { terminal }: CommandContext,
  name: string | undefined,
  { filename, cert, key, ca, clientSecret }: CreateOptions,
): Promise<readonly NamedCredential[]> {
  const parts = [cert, key, ca, clientSecret].filter((one) => one !== undefined);
  if (filename !== undefined) {
    if (parts.length > 0) throw usage("give -f, or --cert, --key and --ca, not both");
    const secrets = await readSecrets(
      await readInput(filename, terminal, INPUT_BYTES_MAX),
      filename,
    );
    const [first] = secrets;
    if (name === undefined || first === undefined) return secrets;
    if (secrets.length > 1) throw usage(`${filename} has several Secrets: leave out the name`);
    return [{ ...first, name }];
  }
  if (name === undefined)
    throw usage("the secret's name is missing", "use the Gateway's `credentialName`");
  if (parts.length === 0)
    throw usage("the certificate is missing", "give --cert FILE and --key FILE");
  if (parts.filter((one) => one === "-").length > 1)
    throw usage("only one of the files can be standard input");
  const read = async (file: string | undefined) =>
    file === undefined ? undefined : await readInput(file, terminal);
  const [certificate, keyText] = [await read(cert), await read(key)];
  return [
    {
      name,
      certificate,
      key: keyText,
      authorities: await read(ca),
      clientSecret: (await read(clientSecret))?.trim(),
    },
  ];
}

export const endsIn = (leftMs: number): string => (leftMs > 0 ? shortDuration(leftMs) : "ENDED");
