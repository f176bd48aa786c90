// The small process that owns the guard's table: nft, reading commands from a named pipe (about 3 MB). The kernel removes the table when
// this process ends, so it belongs to no agent: agents come, go and are killed, and each finds it again by the pipe's path.
import {
  closeSync,
  constants,
  fstatSync,
  openSync,
  readdirSync,
  readlinkSync,
  writeSync,
} from "node:fs";
import { err, ok, type Result } from "../../base/result.ts";
import type { Runner } from "../../os/process/exec.ts";
import { closeListener } from "../../os/tcp/listening-socket.ts";
import { type ReservedPorts, reservePorts } from "../../os/tcp/reserved-ports.ts";

export interface GuardOwnerConfig {
  /** The pipe, in a directory of the agent's own: who may write to it may change the guard. */
  readonly path: string;
  /** The agent's user, as whom it runs. */
  readonly uid: number;
  /** Kept for that user for as long as it runs. */
  readonly ports?: Omit<ReservedPorts, "uid">;
}

/** Its own reader and writer, so it never sees an end. The lock keeps a second one from reading every other command; one that was killed may hold it
 *  for a moment more. */
const SCRIPT = `umask 077; [ -p "$1" ] || mkfifo "$1" || exit
exec 0<>"$1" || exit
! command -v flock || flock -w 2 0 || exit
exec nft -i`;
/** Hosts that boot are busy. Traffic is redirected meanwhile. */
const STARTS_WITHIN_MS = 10_000;
const POLL_MS = 10;

const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** Undefined: nobody reads it. */
function openPipe(path: string): number | undefined {
  const flags = constants.O_WRONLY | constants.O_NONBLOCK | constants.O_NOFOLLOW;
  try {
    const fd = openSync(path, flags);
    if (fstatSync(fd).isFIFO()) return fd;
    closeSync(fd);
  } catch {
    // ENOENT: no holder has run yet. ENXIO: it died.
  }
  return undefined;
}

export function isGuardOwnerAlive({ path }: GuardOwnerConfig): boolean {
  const fd = openPipe(path);
  if (fd === undefined) return false;
  closeSync(fd);
  return true;
}

/** Starts a holder where none runs. Resolves when it reads. */
async function connectToOwner(
  config: GuardOwnerConfig,
  runner: Runner,
): Promise<number | undefined> {
  const running = openPipe(config.path);
  if (running !== undefined) return running;
  endStrays(config);
  // A file that the agent's user may replace is opened with that user's rights only.
  const asAgent =
    process.getuid?.() === config.uid
      ? []
      : [
          ...["setpriv", `--reuid=${config.uid}`, `--regid=${config.uid}`, "--clear-groups"],
          ...["--inh-caps=-all,+net_admin", "--ambient-caps=-all,+net_admin"],
        ];
  const reserved =
    config.ports === undefined ? [] : reservePorts({ ...config.ports, uid: config.uid });
  runner.detach([...asAgent, "sh", "-c", SCRIPT, "sh", config.path], reserved);
  for (const fd of reserved) closeListener(fd); // closeSync() of Deno knows only what node:fs opened
  for (let waitedMs = 0; waitedMs < STARTS_WITHIN_MS; waitedMs += POLL_MS) {
    await wait(POLL_MS);
    const fd = openPipe(config.path);
    if (fd !== undefined) return fd;
  }
  return undefined;
}

/** Holders whose pipe was deleted: nobody can tell them anything any more, and their table cannot be changed. */
function endStrays({ path }: GuardOwnerConfig): void {
  for (const pid of readdirSync("/proc").filter((name) => /^\d+$/.test(name))) {
    try {
      if (readlinkSync(`/proc/${pid}/fd/0`) === `${path} (deleted)`) process.kill(Number(pid));
    } catch {
      // it ended, or is another user's
    }
  }
}

/** So that it belongs to whoever calls this first: to the boot's unit, not to the agent's. */
export const startGuardOwner = (
  config: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<void, string>> => sendToGuardOwner(config, [], runner);

/** Resolves when the holder has been given all lines, not yet when it has carried them out. */
export async function sendToGuardOwner(
  config: GuardOwnerConfig,
  lines: readonly string[],
  runner: Runner,
): Promise<Result<void, string>> {
  const fd = await connectToOwner(config, runner);
  if (fd === undefined)
    return err(`the process that holds the guard did not start within ${STARTS_WITHIN_MS} ms`);
  try {
    for (const line of lines) await writeLine(fd, line);
    return ok(undefined);
  } catch (error) {
    return err(`the process that holds the guard ended: ${String(error)}`);
  } finally {
    closeSync(fd);
  }
}

async function writeLine(fd: number, line: string): Promise<void> {
  let left = Buffer.from(`${line}\n`);
  for (let waitedMs = 0; ; waitedMs += POLL_MS) {
    try {
      // A pipe that is nearly full takes a part of what is longer than PIPE_BUF.
      while (left.length > 0) left = left.subarray(writeSync(fd, left));
      return;
    } catch (error) {
      const isFull = (error as NodeJS.ErrnoException).code === "EAGAIN";
      if (!isFull || waitedMs > STARTS_WITHIN_MS) throw error;
      await wait(POLL_MS);
    }
  }
}

/** The guard goes with it. */
export async function stopGuardOwner(
  config: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<void, string>> {
  endStrays(config);
  return isGuardOwnerAlive(config)
    ? await sendToGuardOwner(config, ["quit"], runner)
    : ok(undefined);
}
