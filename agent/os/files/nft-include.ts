// `nft -i` keeps every line in its history for ever, unless the line repeats the previous one. So a
// command goes into a memory file of that process, and the line is always the same `include`.
// Blank lines follow it. nft reads byte by byte, so an empty pipe proves that the command has ended.
import { fstatSync, statSync, writeFileSync } from "node:fs";
import { unlessThrown } from "#agent/base/errors.ts";
import { namesIn, readLink, readText } from "#agent/io/host-files.ts";
import { unreadBytes } from "#agent/os/loop/shared-socket.ts";
import { createMemoryFile } from "#agent/os/process/memory-file.ts";
import { type Arena, mapArena } from "#agent/os/sys/ffi.ts";
import { withDirectoryLock } from "./directory-lock.ts";

/** The memory file's descriptor in nft. */
export const INCLUDE_FD = 10;
const INCLUDE = `include "/proc/self/fd/${INCLUDE_FD}"\n\n`;
const WAIT_MS_MAX = 1_000;

let arena: Arena | undefined;
let lastReader: string | undefined;

/** The caller passes the descriptor to nft, and closes it. */
export function createIncludeFile(): number | undefined {
  arena ??= mapArena(4_096);
  arena.bytes.set(Buffer.from("guard\0"));
  return createMemoryFile(arena.base, []);
}

/**
 * Resolves to false, and writes nothing, if nft is busy or still starts, or if 0.1.0 started it
 * without the file. `quit` works only as a line.
 */
export async function sendByInclude(
  pipeFd: number,
  command: string,
  write: (line: string) => Promise<void>,
): Promise<boolean> {
  const file = command === "quit" ? undefined : findIncludeFile(pipeFd);
  if (file === undefined) return false;
  const store = (): boolean => {
    writeFileSync(file, `${command}\n`);
    return true;
  };
  const send = async (): Promise<boolean> => {
    if (!(await untilEmpty(pipeFd)) || !unlessThrown(store)) return false;
    await write(INCLUDE);
    return true;
  };
  const lock = { directory: file, subject: "the guard" };
  return await withDirectoryLock(lock, send, () => false, WAIT_MS_MAX);
}

function findIncludeFile(pipeFd: number): string | undefined {
  const { uid, dev, ino } = fstatSync(pipeFd);
  // Root must not write to a file that the agent's user can choose.
  if (uid !== process.getuid?.()) return undefined;
  const pipe = readLink(`/proc/self/fd/${pipeFd}`) ?? "";
  const isReader = (pid: string | undefined): boolean => {
    const input = `/proc/${pid}/fd/0`;
    if (readLink(input) !== pipe || readText(`/proc/${pid}/comm`) !== "nft\n") return false;
    // An agent in a container has another pipe at the same path.
    const found = unlessThrown(() => statSync(input));
    return found?.dev === dev && found.ino === ino;
  };
  if (!isReader(lastReader)) lastReader = namesIn("/proc").find(isReader);
  const file = `/proc/${lastReader}/fd/${INCLUDE_FD}`;
  return readLink(file)?.startsWith("/memfd:") ? file : undefined;
}

async function untilEmpty(fd: number): Promise<boolean> {
  arena ??= mapArena(4_096);
  for (const untilMs = performance.now() + WAIT_MS_MAX; performance.now() < untilMs; ) {
    if (unreadBytes({ arena, at: 0 }, fd) === 0) return true;
    await new Promise((resolve) => setTimeout(resolve, 1));
  }
  return false;
}
