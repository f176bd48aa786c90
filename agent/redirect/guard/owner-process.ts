// The small process that owns the guard's table: nft reading commands from a named pipe (about 3
// MB). The kernel removes the table when this process exits, so it is independent of any agent.
// Agents may restart or be killed, and each finds it again by the pipe's path.
import { readdirSync, readlinkSync } from "node:fs";
import { err, ok, type Result } from "#agent/base/result.ts";
import { createIncludeFile, INCLUDE_FD } from "#agent/os/files/nft-include.ts";
import { callBlocking } from "#agent/os/process/blocking-calls.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { closeListener } from "#agent/os/tcp/listening-socket.ts";
import { type ReservedPorts, reservePorts } from "#agent/os/tcp/reserved-ports.ts";

export interface GuardOwnerConfig {
  /**
   * The pipe, in a directory private to the agent. Write access to it allows changing the guard.
   */
  readonly path: string;
  /** The agent's user, as which the process runs. */
  readonly uid: number;
  /** Ports that are reserved for that user while the process runs. */
  readonly ports?: Omit<ReservedPorts, "uid">;
}

/**
 * nft waits with select(2), so its own descriptors must be below 1,024. These hold placeholders until
 * it starts. The file of commands and the reserved sockets follow them.
 */
const FREED_FDS = [3, 4, 5, 6, 7, 8, 9];

/**
 * Opens the pipe for reading and writing, so that it never sees end of file. The lock keeps a
 * second process from stealing commands. A killed one may hold the lock for a moment longer.
 * `systemctl kill` signals it together with the agent, so it ignores the same signals. Without a
 * home, it neither reads nor writes a history file.
 */
const SCRIPT = `trap '' HUP USR1 USR2; umask 077; [ -p "$1" ] || mkfifo "$1" || exit
exec 0<>"$1" || exit
! command -v flock || flock -w 2 0 || exit
HOME=/dev/null exec nft -i ${FREED_FDS.map((fd) => `${fd}<&-`).join(" ")}`;
/** Generous, because a booting host is busy. Traffic is redirected meanwhile. */
const STARTS_WITHIN_MS = 10_000;
const POLL_MS = 10;

const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** Resolves to false if no process reads the pipe. */
const writeLines = ({ path }: GuardOwnerConfig, lines: readonly string[]): Promise<boolean> =>
  callBlocking("writeToPipe", path, lines, STARTS_WITHIN_MS);

export const isGuardOwnerAlive = (config: GuardOwnerConfig): Promise<boolean> =>
  writeLines(config, []);

async function spawnOwner(config: GuardOwnerConfig, runner: Runner): Promise<void> {
  endStrays(config);
  // The agent's user can replace the file, so it is opened only with that user's rights.
  const asAgent =
    process.getuid?.() === config.uid
      ? []
      : [
          ...["setpriv", `--reuid=${config.uid}`, `--regid=${config.uid}`, "--clear-groups"],
          ...["--inh-caps=-all,+net_admin", "--ambient-caps=-all,+net_admin"],
        ];
  const { tcp = [], udp = [] } = config.ports ?? {};
  const reserved = reservePorts({ tcp: [...FREED_FDS.map(() => 0), ...tcp], udp, uid: config.uid });
  const file = createIncludeFile();
  if (file !== undefined) reserved.splice(INCLUDE_FD - 3, 0, file);
  try {
    await runner.detach([...asAgent, "sh", "-c", SCRIPT, "sh", config.path], reserved);
  } finally {
    for (const fd of reserved) closeListener(fd); // Deno's closeSync() handles only descriptors opened by node:fs
  }
}

/**
 * Kills owner processes whose pipe was deleted. They can receive no commands, so their table could
 * never be changed.
 */
function endStrays({ path }: GuardOwnerConfig): void {
  for (const pid of readdirSync("/proc").filter((name) => /^\d+$/.test(name))) {
    try {
      if (readlinkSync(`/proc/${pid}/fd/0`) === `${path} (deleted)`) process.kill(Number(pid));
    } catch {
      // it ended, or is another user's
    }
  }
}

/**
 * Starts the owner process early, so that it belongs to the boot unit rather than the agent's unit.
 */
export const startGuardOwner = (
  config: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<void, string>> => sendToGuardOwner(config, [], runner);

/**
 * Starts an owner process if none is running. Resolves when all lines are written to the pipe, which
 * may be before they are executed.
 */
export async function sendToGuardOwner(
  config: GuardOwnerConfig,
  lines: readonly string[],
  runner: Runner,
): Promise<Result<void, string>> {
  for (let waitedMs = 0; waitedMs <= STARTS_WITHIN_MS; waitedMs += POLL_MS) {
    try {
      if (await writeLines(config, lines)) return ok(undefined);
    } catch (error) {
      return err(`the process that holds the guard ended: ${String(error)}`);
    }
    if (waitedMs === 0) await spawnOwner(config, runner);
    await wait(POLL_MS);
  }
  return err(`the process that holds the guard did not start within ${STARTS_WITHIN_MS} ms`);
}

/** Stops the owner process, which removes the guard. */
export async function stopGuardOwner(
  config: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<void, string>> {
  endStrays(config);
  return (await isGuardOwnerAlive(config))
    ? await sendToGuardOwner(config, ["quit"], runner)
    : ok(undefined);
}
