// Implements `meshctl server restore`: restores a backup, starts the server, and prints the review.
import { existsSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { Command } from "commander";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { usage } from "#cli/base/failure.ts";
import type { AddCommand, CommandContext } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { withConsulLines } from "#cli/options/consul-options.ts";
import {
  addServerOptions,
  SERVER_STATE_DIR,
  serverOptionsOf,
  typedLines,
} from "#cli/options/server-options.ts";
import { clean } from "#cli/output/output.ts";
import { installServer, prepareServer, replaceServerConfig } from "#cli/service/install-server.ts";
import { SERVER_CONFIG } from "#cli/service/unit-files.ts";
import { printReview } from "./server-review.ts";

/** Agents retry every 10 s, and a dead address takes 5 s more. The number of hosts is unknown. */
const HOSTS_WAIT_MS = 15_000;

interface RestoreOptions {
  readonly identity: string;
  readonly dryRun?: true;
}

export const addServerRestore: AddCommand = (server, cli) => {
  const command = server
    .command("restore")
    .summary("install a config server from a backup")
    .description(
      `Validates a backup, restores it, starts the service, and lists the newer changes that hosts know. Options override those in ${SERVER_CONFIG}, which override the backup's. With another --state-dir, it installs no service.`,
    )
    .argument("<file>", "file from `meshctl server backup`")
    .requiredOption("--identity <file>", "file with the backup's private key")
    .option("--dry-run", "validate the backup, and change nothing")
    .action((file: string, _, own: Command) => restore(file, own, cli));
  for (const option of addServerOptions(new Command()).options)
    if (!["new-epoch", "trust-domain"].includes(option.name())) command.addOption(option);
  examples(
    command,
    "meshctl server restore mesh.backup --identity backup.key",
    "meshctl server restore mesh.backup --identity backup.key --advertise mesh-2.example.com",
  );
};

async function restore(file: string, own: Command, cli: CommandContext): Promise<void> {
  const { programs, terminal } = cli;
  const { identity, dryRun } = own.opts<RestoreOptions>();
  const backup = await (await programs.backups()).read(file, identity);
  const { version, createdAtMs, caSha256, options: saved } = backup.summary;
  terminal.out(`backup of version ${version}, from ${new Date(createdAtMs).toISOString()}`);
  terminal.out(`CA SHA-256 ${caSha256}`);
  const stateDir = resolve(own.getOptionValue("stateDir"));
  const isService = stateDir === SERVER_STATE_DIR;
  const local = isService && existsSync(SERVER_CONFIG) ? readFileSync(SERVER_CONFIG, "utf8") : "";
  const lines = mergeLines(saved, local.match(/^[ \t]*[a-z].*/gm) ?? [], typedLines(own));
  for (const line of lines) terminal.out(`option ${clean(line)}`);
  if (dryRun) return;
  const ownLines = [...lines, `state-dir ${stateDir}`];
  const options = await serverOptionsOf(parseLines(ownLines), programs, terminal.env);
  if (isService) prepareServer([], options.consul);
  const hasNewEpoch = await backup.restore(options);
  if (!hasNewEpoch) terminal.out("Consul still holds the mesh: restored only the server's files");
  if (!isService) {
    const config = join(stateDir, "server.conf");
    writeAtomicSync(config, `${withConsulLines(ownLines, options.consul).join("\n")}\n`);
    terminal.err(
      `next: start \`meshctl server --config ${config}\`, then run \`meshctl server review --state-dir ${stateDir}\``,
    );
    return;
  }
  replaceServerConfig(withConsulLines(lines, options.consul));
  terminal.out(`the config server runs at ${installServer([], options.consul)}`);
  if (!hasNewEpoch) return;
  terminal.err(`waiting ${HOSTS_WAIT_MS / 1_000} s for the hosts' evidence`);
  await terminal.sleep(HOSTS_WAIT_MS);
  await printReview(terminal, stateDir);
}

const nameOf = (line: string): string => line.split(/\s/)[0] ?? "";

/** An option of a later list replaces all its earlier lines. */
function mergeLines(...lists: readonly (readonly string[])[]): string[] {
  let merged: string[] = [];
  for (const list of lists) {
    const lines = list.map((line) => line.trim());
    const isReplaced = (name: string): boolean =>
      lines.map(nameOf).includes(name) ||
      (name.startsWith("consul-") && lines.includes("registry embedded"));
    merged = [...merged.filter((line) => !isReplaced(nameOf(line))), ...lines];
  }
  return merged.filter((line) => !/^(identity|dry-run|state-dir|new-epoch)$/.test(nameOf(line)));
}

const parseLines = (lines: readonly string[]): Command =>
  addServerOptions(new Command())
    .configureOutput({ writeErr() {} })
    .exitOverride(({ message }) => {
      throw usage(`the server's options are invalid: ${message}`, "override the option");
    })
    .parse(
      lines.map((line) => `--${line.replace(/\s+/, "=")}`),
      { from: "user" },
    );
