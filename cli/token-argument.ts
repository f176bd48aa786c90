// A join token among a command's arguments: every user of the host can read them (ps, /proc/PID/cmdline), and who joins first gets the
// host's certificate. cli/main.ts takes such a token out before anything else runs; the commands warn.
import { readFileSync, readlinkSync } from "node:fs";

/** What standard input is called after a token was taken out of the arguments. */
export const TOKEN_MEMFD_NAME = "ironmesh-token-from-arguments";

const ANCESTORS_MAX = 32;

/** Alone or behind an option's `=`; blanks come with careless quoting. A real one is longer than 200 characters. */
const TOKEN = /^(|--[a-z-]+=)\s*(im1\.[A-Za-z0-9_-]{16}\S*)\s*$/;

/** The same words with `-` (standard input) in place of a join token. Undefined: they hold none. */
export function withoutToken(
  args: readonly string[],
): { readonly args: readonly string[]; readonly token: string } | undefined {
  const token = args.map((arg) => TOKEN.exec(arg)?.[2]).find((found) => found !== undefined);
  if (token === undefined) return undefined;
  return { token, args: args.map((arg) => arg.replace(TOKEN, "$1-")) };
}

/** What to tell whoever gave the token as an argument; undefined: it was not one. */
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
  ].join("\n");
}

function wasTokenRemoved(): boolean {
  try {
    return readlinkSync("/proc/self/fd/0").startsWith(`/memfd:${TOKEN_MEMFD_NAME}`);
  } catch {
    return false; // standard input is closed, or /proc is not mounted
  }
}

/** `sudo` and `sh -c` keep their own copy of the words for as long as they wait for us. */
function ancestorsExposing(token: string): { readonly pid: number; readonly name: string }[] {
  const found: { readonly pid: number; readonly name: string }[] = [];
  try {
    let pid = process.ppid;
    for (let i = 0; pid > 0 && i < ANCESTORS_MAX; i++) {
      const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
      const name = stat.slice(stat.indexOf("(") + 1, stat.lastIndexOf(")"));
      if (readFileSync(`/proc/${pid}/cmdline`, "utf8").includes(token)) found.push({ pid, name });
      pid = Number(stat.slice(stat.lastIndexOf(")") + 2).split(" ")[1]);
    }
  } catch {
    // Hidden from us (hidepid), or gone: what was found so far is told.
  }
  return found;
}
