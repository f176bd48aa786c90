// Reads secrets for commands from a file, standard input or a prompt without echo. Never from an
// argument or the environment.
import { existsSync, type Stats, statSync } from "node:fs";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { CommandFailure, usage } from "./failure.ts";
import type { Terminal } from "./terminal.ts";

/**
 * Matches a token that was passed in place of a file name. It must not be echoed to the terminal or
 * a log.
 */
const LOOKS_SECRET = /^(?:im1\.|eyJ[\w-]+\.eyJ|[A-Za-z0-9_-]{40,}$)/;

/** `file` is `-` or undefined for standard input. `label` names the secret in the prompt. */
export async function readSecret(
  terminal: Terminal,
  label: string,
  file: string | undefined,
): Promise<string> {
  if (file === undefined || file === "-") return (await terminal.readSecret(label)).trim();
  // statSync() would throw an error that quotes a token too long for a name.
  const isMissing = LOOKS_SECRET.test(file) && !existsSync(file);
  const stats = isMissing ? undefined : statSync(file, { throwIfNoEntry: false });
  if (stats === undefined)
    throw LOOKS_SECRET.test(file)
      ? usage(
          "--token-file takes the name of a file, and this looks like the token itself",
          "everyone on this host could read it there: revoke it, then give the new one by a file or standard input",
        )
      : usage(`there is no file ${file}`, "--token-file names a file that holds the token, or -");
  // The mode of a pipe or terminal is irrelevant.
  if (stats.isFile() && isOpenToOthers(stats))
    throw new CommandFailure(
      `${file} can be used by others than its owner (mode ${(stats.mode & 0o777).toString(8)})`,
      `if nobody else could have read it: chmod 600 ${file}; else make a new token`,
    );
  return readBoundedText(file).trim();
}

/** Always false on Windows, where an ACL decides, and every writable file has the mode 0666. */
export const isOpenToOthers = ({ mode }: Stats): boolean =>
  process.platform !== "win32" && (mode & 0o077) !== 0;
