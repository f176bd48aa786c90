// Implements `meshctl ca`: imports an operator's CA, and takes the built-in root key offline.

import { existsSync } from "node:fs";
import { Command } from "commander";
import type { Terminal } from "#cli/base/terminal.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import type { InstalledIntermediate, Programs } from "#cli/options/programs.ts";
import { addServerOptions, serverOptionsOf } from "#cli/options/server-options.ts";
import { clean } from "#cli/output/output.ts";
import { SERVER_CONFIG } from "#cli/service/unit-files.ts";
import { addRevoke } from "./ca-revoke.ts";
import { defineRotate } from "./ca-rotate.ts";
import { addSpiffe } from "./spiffe.ts";

export const addCa: AddCommand = (program, cli) => {
  const ca = program
    .command("ca")
    .summary("manage the certificate authority of a config server")
    .description(
      "Changes the certificate authority (CA) in a config server's state directory. Run `rotate` on one config server and the other commands on each, as root or as the server's user. A running server uses the change within 5 seconds. `revoke`, `revocations` and `spiffe` use your login instead, on any machine.",
    );
  examples(ca, "meshctl ca import ./cacerts", "meshctl ca move-root-key /mnt/usb/root-key.pem");
  for (const add of [addImport, addCsr, addMoveRootKey, addRenew, addRevoke, addSpiffe])
    add(ca, cli);
  defineRotate(withServerOptions(ca.command("rotate"), "advertise"), cli, (own) =>
    optionsOf(own, cli.programs, cli.terminal),
  );
};

const addImport: AddCommand = (ca, { programs, terminal }) => {
  const command = withServerOptions(ca.command("import"), "trust-domain", "advertise")
    .summary("install an intermediate of your own CA")
    .description(
      "Imports ca-cert.pem, ca-key.pem, root-cert.pem and cert-chain.pem. Omit the key after `meshctl ca csr`. An import before the server's first start sets the mesh's root, and later imports must have the same root. An invalid file changes nothing.",
    )
    .argument("<dir>", "directory in the layout of Istio's cacerts secret")
    .action(async (directory: string, _, own: Command) =>
      report(terminal, await (await open(own, programs, terminal)).import(directory)),
    );
  examples(
    command,
    "meshctl ca import ./cacerts",
    "meshctl ca import ./cacerts --trust-domain mesh.example.com",
  );
};

const addCsr: AddCommand = (ca, { programs, terminal }) => {
  const command = withServerOptions(ca.command("csr"), "trust-domain")
    .summary("print a certificate request for a new intermediate")
    .description(
      "Creates a key that stays on this server, and prints a certificate signing request (CSR) for your CA. Each run uses the same key until you import its certificate.",
    )
    .action(async (_, own: Command) => {
      terminal.out((await (await open(own, programs, terminal)).csr()).trimEnd());
      terminal.err("next: sign the request with your CA, then run `meshctl ca import DIR`");
    });
  examples(command, "meshctl ca csr > ca.csr");
};

const addMoveRootKey: AddCommand = (ca, { programs, terminal }) => {
  const command = withServerOptions(ca.command("move-root-key"))
    .summary("move the built-in root key to offline storage")
    .description(
      "Writes the root key to a file, verifies the file, and removes the key from this server. You must then run `meshctl ca renew` before the intermediate expires.",
    )
    .argument("<file>", "new file, or one that already holds this key")
    .action(async (file: string, _, own: Command) => {
      (await open(own, programs, terminal)).moveRootKey(file);
      terminal.out(`moved the root key to ${file}`);
      terminal.err("next: store two copies offline; `meshctl ca renew` needs the key every year");
    });
  examples(command, "meshctl ca move-root-key /mnt/usb/root-key.pem");
};

const addRenew: AddCommand = (ca, { programs, terminal }) => {
  const command = withServerOptions(ca.command("renew"))
    .summary("renew the intermediate with the offline root key")
    .description("Signs a new intermediate for one year. The server does not store the root key.")
    .requiredOption("--root-key <file>", "file from `meshctl ca move-root-key`")
    .action(async ({ rootKey }: { readonly rootKey: string }, own: Command) =>
      report(terminal, await (await open(own, programs, terminal)).renew(rootKey)),
    );
  examples(command, "meshctl ca renew --root-key /mnt/usb/root-key.pem");
};

function withServerOptions(command: Command, ...names: readonly string[]): Command {
  for (const option of addServerOptions(new Command()).options)
    if (["state-dir", ...names].includes(option.name())) command.addOption(option);
  return command.option(
    "--config <file>",
    `read the server's options from this file (default: ${SERVER_CONFIG}, without --state-dir)`,
  );
}

const open = async (command: Command, programs: Programs, terminal: Terminal) =>
  programs.ca(await optionsOf(command, programs, terminal));

function optionsOf(command: Command, programs: Programs, terminal: Terminal) {
  const isTyped = ["config", "stateDir"].some(
    (name) => command.getOptionValueSource(name) === "cli",
  );
  if (!isTyped && existsSync(SERVER_CONFIG)) command.setOptionValue("config", SERVER_CONFIG);
  return serverOptionsOf(command, programs, terminal.env);
}

function report(terminal: Terminal, installed: InstalledIntermediate): void {
  const { isChanged, subject, trustDomain, notAfterMs, warnings } = installed;
  terminal.out(
    `${isChanged ? "installed" : "unchanged"}: "${clean(subject)}" signs for ${trustDomain} until ${new Date(notAfterMs).toISOString()}`,
  );
  for (const warning of warnings) terminal.err(`warning: ${clean(warning)}`);
}
