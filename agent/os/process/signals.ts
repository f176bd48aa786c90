// Ignores signals that operators and logrotate send to daemons out of habit. By default they end the
// process, and under Deno SIGUSR1 opens a debugger on a port that every local user can reach.
import { isBun } from "#agent/os/sys/runtime.ts";

/** The same on x86-64 and arm64. */
const SIGUSR1 = 10;
const SIG_IGN = 1;

const ignore = (): void => {};

/** For every command, because each may hold a token or run as root. Call it first. */
export async function ignoreUserSignals(): Promise<void> {
  process.on("SIGUSR1", ignore).on("SIGUSR2", ignore);
  if (isBun) return;
  // Deno opens its debugger despite a listener. It installs its handler only once, as it just has.
  const { openLibrary } = await import("#agent/os/sys/ffi.ts");
  openLibrary("libc.so.6", { signal: "word i32 word" }).signal(SIGUSR1, SIG_IGN);
}

/** For daemons. Other commands end with their terminal. */
export function ignoreHangup(): void {
  process.on("SIGHUP", ignore);
}
