// Implements `meshctl ca`: imports an operator's CA, and takes the built-in root key offline.

import { SERVER_OPTIONS } from "#agent/api/options/server-options.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { AddCommand, CommandContext } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { backupAdvice } from "#cli/output/backup-advice.ts";
import type { CaCommands } from "#registry/ca/ca-commands.ts";
import { type CaCommand, caCommand, readCaOptions } from "./ca-command.ts";
import { addRevoke } from "./ca-revoke.ts";
import { addRotate } from "./ca-rotate.ts";
import { addSpiffe } from "./spiffe.ts";

export const addCa: AddCommand = (program, cli) => {
  const ca = program
    .command("ca")
    .summary("manage the certificate authority of a config server")
    .description(
      "Changes the certificate authority (CA) in a config server's state directory. Run `rotate` on one config server and the other commands on each, as root or as the server's user. A running server uses the change within 5 seconds. `revoke`, `revocations` and `spiffe` use your login instead, on any machine.",
    );
  examples(ca, "meshctl ca import ./cacerts", "meshctl ca move-root-key /mnt/usb/root-key.pem");
  for (const add of [addImport, addCsr, addMoveRootKey, addRenew, addRevoke, addRotate, addSpiffe])
    add(ca, cli);
};

const addImport: AddCommand = (ca, cli) => {
  const command = caCommand(ca, "import", SERVER_OPTIONS.trustDomain, SERVER_OPTIONS.advertise)
    .summary("install an intermediate of your own CA")
    .description(
      "Imports ca-cert.pem, ca-key.pem, root-cert.pem and cert-chain.pem. Omit the key after `meshctl ca csr`. An import before the server's first start sets the mesh's root, and later imports must have the same root. An invalid file changes nothing.",
    )
    .argument("<dir>", "directory in the layout of Istio's cacerts secret")
    .action(async (directory, _, own) =>
      report(cli.terminal, await (await open(cli, own)).import(directory)),
    );
  examples(
    command,
    "meshctl ca import ./cacerts",
    "meshctl ca import ./cacerts --trust-domain mesh.example.com",
  );
};

const addCsr: AddCommand = (ca, cli) => {
  const command = caCommand(ca, "csr", SERVER_OPTIONS.trustDomain)
    .summary("print a certificate request for a new intermediate")
    .description(
      "Creates a key that stays on this server, and prints a certificate signing request (CSR) for your CA. Each run uses the same key until you import its certificate.",
    )
    .action(async (_, own) => {
      cli.terminal.out(linesOf(await (await open(cli, own)).csr()));
      cli.terminal.err("next: sign the request with your CA, then run `meshctl ca import DIR`");
    });
  examples(command, "meshctl ca csr > ca.csr");
};

const addMoveRootKey: AddCommand = (ca, cli) => {
  const command = caCommand(ca, "move-root-key")
    .summary("move the built-in root key to offline storage")
    .description(
      "Writes the root key to a file, verifies the file, and removes the key from this server. You must then run `meshctl ca renew` before the intermediate expires.",
    )
    .argument("<file>", "new file, or one that already holds this key")
    .action(async (file, _, own) => {
      await (await open(cli, own)).moveRootKey(file);
      cli.terminal.out(`moved the root key to ${file}`);
      cli.terminal.err(
        "next: store two copies offline; `meshctl ca renew` needs the key every year",
      );
      cli.terminal.err(backupAdvice("contain the root key: delete those"));
    });
  examples(command, "meshctl ca move-root-key /mnt/usb/root-key.pem");
};

const addRenew: AddCommand = (ca, cli) => {
  const command = caCommand(ca, "renew")
    .summary("renew the intermediate with the offline root key")
    .description("Signs a new intermediate for one year. The server does not store the root key.")
    .requiredOption("--root-key <file>", "file from `meshctl ca move-root-key`")
    .action(async ({ rootKey }, own) =>
      report(cli.terminal, await (await open(cli, own)).renew(rootKey)),
    );
  examples(command, "meshctl ca renew --root-key /mnt/usb/root-key.pem");
};

const open = async (cli: CommandContext, own: CaCommand) =>
  cli.programs.ca(await readCaOptions(cli, own));

function report(terminal: Terminal, installed: Awaited<ReturnType<CaCommands["import"]>>): void {
  const { isChanged, subject, trustDomain, notAfterMs, warnings } = installed;
  terminal.out(
    `${isChanged ? "installed" : "unchanged"}: "${subject}" signs for ${trustDomain} until ${new Date(notAfterMs).toISOString()}`,
  );
  for (const warning of warnings) terminal.err(`warning: ${warning}`);
  if (isChanged) terminal.err(backupAdvice("lack this intermediate"));
}
