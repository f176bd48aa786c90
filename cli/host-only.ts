// The commands and options that work only on a Linux host of the mesh. The client-only executable
// rejects them, and runs all others.

import type { CommandUnknownOpts } from "commander";
import { type CommandFailure, usage } from "./base/failure.ts";
import { fullName } from "./help/help.ts";

/** An entry covers the command's subcommands too, except those of CLIENT_SUBCOMMANDS. */
const HOST_COMMANDS = [
  ...["demo", "server", "join", "check", "config", "agent", "containers"],
  ...["host redirect", "host renew", "host reconnect", "host leave", "host wait"],
  ...["ca import", "ca csr", "ca move-root-key", "ca renew", "ca rotate"],
];
const CLIENT_SUBCOMMANDS = ["server list", "server finalize", "server backup-key"];
/** Options that make another command read this machine's state. adminOf() covers the agent's socket. */
const HOST_OPTIONS = ["--observe", "--state-dir"];

export const hostOnlyFailure = (subject: string): CommandFailure =>
  usage(
    `${subject} needs a Linux host of the mesh, and this meshctl is the client only`,
    "run it on that host, with the meshctl of the ironmesh package",
  );

/** `words` may continue with arguments. */
const isHostOnly = (words: string): boolean => {
  const isUnder = (name: string): boolean => `${words} `.startsWith(`${name} `);
  return HOST_COMMANDS.some(isUnder) && !CLIENT_SUBCOMMANDS.some(isUnder);
};

/** Marks the host's commands in the help. Throws a usage error if `words` would run one. */
export function rejectHostOnly(commands: readonly CommandUnknownOpts[], words: readonly string[]) {
  for (const command of commands) {
    if (isHostOnly(fullName(command).replace("meshctl ", "")))
      command.summary(`${command.summary()} (Linux hosts only)`);
    command.hook("preAction", (hooked) => {
      const given = hooked.options.find(
        (option) =>
          HOST_OPTIONS.includes(option.long ?? "") &&
          hooked.getOptionValueSource(option.attributeName()) === "cli",
      );
      if (given !== undefined) throw hostOnlyFailure(`${given.long}`);
    });
  }
  const line = words.join(" ");
  // Before the parser, which would first demand the command's arguments.
  if (isHostOnly(line) && !/^(?:-h|--help)$/.test(words.at(-1) ?? "")) {
    const name = commands.map(fullName).findLast((one) => `meshctl ${line} `.startsWith(`${one} `));
    throw hostOnlyFailure(`\`${name}\``);
  }
}
