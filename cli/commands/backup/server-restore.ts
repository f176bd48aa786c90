// Implements `meshctl server restore`: restores a backup, starts the server, and prints the review.

import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import type { Command } from "commander";
import {
  type GivenOptions,
  type OptionRow,
  optionName,
  parseOptions,
} from "#agent/api/options/option-table.ts";
import { SERVER_OPTIONS, SERVER_STATE_DIR } from "#agent/api/options/server-options.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { orUsage } from "#cli/base/failure.ts";
import type { AddCommand, CommandContext, OptionsOf } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { optionLines, readConfigFile, splitLines } from "#cli/options/config-file.ts";
import { withConsulLines } from "#cli/options/consul-options.ts";
import {
  addServerOptions,
  readServerOptions,
  SERVER_ROWS,
  typedOptions,
} from "#cli/options/server-options.ts";
import { installServer, prepareServer, replaceServerConfig } from "#cli/service/install-server.ts";
import { SERVER_CONFIG } from "#cli/service/unit-files.ts";
import { printReview } from "./server-review.ts";

/** Agents retry every 10 s, and a dead address takes 5 s more. The number of hosts is unknown. */
const HOSTS_WAIT_MS = 15_000;

const defineRestore = (server: Command) =>
  server
    .command("restore")
    .summary("install a config server from a backup")
    .description(
      `Validates a backup, restores it, starts the service, and lists the newer changes that hosts know. Options override those in ${SERVER_CONFIG}, which override the backup's. With another --state-dir, it installs no service.`,
    )
    .argument("<file>", "file from `meshctl server backup`")
    .requiredOption("--identity <file>", "file with the backup's private key")
    .option("--dry-run", "validate the backup, and change nothing");
type RestoreOptions = OptionsOf<typeof defineRestore>;

export const addServerRestore: AddCommand = (server, cli) => {
  const command = defineRestore(server).action((file, options, own) =>
    restore(cli, file, options, typedOptions(own)),
  );
  const isFixed = (row: OptionRow) => ["new-epoch", "trust-domain"].includes(optionName(row));
  addServerOptions(
    command,
    SERVER_ROWS.filter((row) => !isFixed(row)),
  );
  examples(
    command,
    "meshctl server restore mesh.backup --identity backup.key",
    "meshctl server restore mesh.backup --identity backup.key --advertise mesh-2.example.com",
  );
};

async function restore(
  cli: CommandContext,
  file: string,
  { identity, dryRun }: RestoreOptions,
  typed: GivenOptions,
): Promise<void> {
  const { programs, terminal } = cli;
  const backup = await (await programs.backups()).read(file, identity);
  const { version, createdAtMs, caSha256, options: saved } = backup.summary;
  terminal.out(`backup of version ${version}, from ${new Date(createdAtMs).toISOString()}`);
  terminal.out(`CA SHA-256 ${caSha256}`);
  const stateDir = resolve(orUsage(parseOptions(SERVER_OPTIONS, typed)).stateDir);
  const isService = stateDir === SERVER_STATE_DIR;
  const local =
    isService && existsSync(SERVER_CONFIG) ? readConfigFile(SERVER_ROWS, SERVER_CONFIG) : {};
  const lines = mergeLines(saved, optionLines(local), optionLines(typed));
  for (const line of lines) terminal.out(`option ${line}`);
  if (dryRun) return;
  const ownLines = [...lines, `state-dir ${stateDir}`];
  const options = await readServerOptions(cli, splitLines(SERVER_ROWS, ownLines, "options"));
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
  for (const lines of lists) {
    const isReplaced = (name: string): boolean =>
      lines.map(nameOf).includes(name) ||
      (name.startsWith("consul-") && lines.includes("registry embedded"));
    merged = [...merged.filter((line) => !isReplaced(nameOf(line))), ...lines];
  }
  return merged.filter((line) => !/^(state-dir|new-epoch)$/.test(nameOf(line)));
}
