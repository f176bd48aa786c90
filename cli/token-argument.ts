// Handles a join token passed as a command-line argument. Every user of the host can read arguments
// (ps, /proc/PID/cmdline), and the first to join with the token gets the host's certificate.
// cli/main.ts removes such a token before anything else runs, and the commands print a warning.

/** Loaded on first use, so that an agent starts its data thread earlier. */
const fs = () => process.getBuiltinModule("node:fs");

/** Name of the memfd that replaces standard input after a token was removed from the arguments. */
export const TOKEN_MEMFD_NAME = "ironmesh-token-from-arguments";

const ANCESTORS_MAX = 32;

/**
 * Matches a token alone or after an option's `=`. Blanks can come from careless quoting. A real
 * token is longer than 200 characters.
 */
const TOKEN = /^(|--[a-z-]+=)\s*(im1\.[A-Za-z0-9_-]{16}\S*)\s*$/;

/**
 * Returns the arguments with `-` (standard input) in place of a join token, or undefined if there
 * is none.
 */
export function withoutToken(
  args: readonly string[],
): { readonly args: readonly string[]; readonly token: string } | undefined {
  const token = args.map((arg) => TOKEN.exec(arg)?.[2]).find((found) => found !== undefined);
  if (token === undefined) return undefined;
  return { token, args: args.map((arg) => arg.replace(TOKEN, "$1-")) };
}

/** The warning for a token that was passed as an argument, or undefined if it was not. */
export function warningFor(command: string, arg: string | undefined, token: string) {
  const isInOwnArgs = arg !== undefined && arg !== "-";
  if (!isInOwnArgs && !wasTokenRemoved()) return undefined;
  const exposing = ancestorsExposing(token);
  const still = [
    ...(isInOwnArgs ? ["this process"] : []),
    ...exposing.map(({ pid, name }) => `${name} (pid ${pid})`),
  ];
  return [
    "warning: the join token was among the arguments, which every user of this host can read",
    still.length === 0
      ? "it is out of them now; the shell's history may still hold it"
      : `${still.join(" and ")} shows it until this command ends; the shell's history may hold it too`,
    `next time: \`${command} -\` and paste it, or --token-file FILE`,
  ];
}

function wasTokenRemoved(): boolean {
  try {
    return fs().readlinkSync("/proc/self/fd/0").startsWith(`/memfd:${TOKEN_MEMFD_NAME}`);
  } catch {
    return false; // standard input is closed, or /proc is not mounted
  }
}

/** `sudo` and `sh -c` keep their own copy of the arguments while they wait for us. */
function ancestorsExposing(token: string): { readonly pid: number; readonly name: string }[] {
  const found: { readonly pid: number; readonly name: string }[] = [];
  try {
    let pid = process.ppid;
    for (let i = 0; pid > 0 && i < ANCESTORS_MAX; i++) {
      const stat = fs().readFileSync(`/proc/${pid}/stat`, "utf8");
      const name = stat.slice(stat.indexOf("(") + 1, stat.lastIndexOf(")"));
      if (fs().readFileSync(`/proc/${pid}/cmdline`, "utf8").includes(token))
        found.push({ pid, name });
      pid = Number(stat.slice(stat.lastIndexOf(")") + 2).split(" ")[1]);
    }
  } catch {
    // The process is hidden (hidepid) or gone. Return the ancestors found so far.
  }
  return found;
}
