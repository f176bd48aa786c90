// Replaces this process by a new start of the same executable: execve(2) keeps the pid, the parent, the terminal, inherited descriptors and
// the environment, and /proc/PID/cmdline shows the new arguments from that moment on.
import { existsSync, readdirSync, readFileSync, readlinkSync } from "node:fs";
import { mapArena, openLibrary } from "../sys/ffi.ts";
import { F_SETFD } from "../sys/libc.ts";

const MFD_CLOEXEC = 1;
const STDIN = 0;
const ARGUMENTS = "/proc/self/cmdline";
const DESCRIPTORS = "/proc/self/fd";
const PAGE_BYTES = 4_096;

/** `words` take the place of all that follows the program's name. `input` becomes standard input, in memory that only this process and
 *  root can open; `name` is how /proc/PID/fd/0 calls it. Returns only if it cannot be done. */
export function restartWith(
  args: readonly string[],
  input: { readonly name: string; readonly text: string },
): void {
  if (!existsSync(ARGUMENTS)) return; // without /proc nobody else reads them either
  const before = ownArguments();
  const own = before.slice(0, before.length - process.argv.slice(2).length);
  const [text, name, path, ...command] = [
    input.text,
    input.name,
    process.execPath,
    ...own,
    ...args,
  ];
  const memory = inMemory([text, name, path, ...command]);
  keepDescriptors();
  const { memfd_create, pwrite, dup2, execv } = openLibrary("libc.so.6", {
    memfd_create: "i32 word u32",
    pwrite: "word i32 word word word",
    dup2: "i32 i32 i32",
    execv: "i32 word word",
  });
  const fd = memfd_create(memory.textAt(1), MFD_CLOEXEC);
  if (fd < 0) return;
  const size = Buffer.byteLength(input.text);
  if (Number(pwrite(fd, memory.textAt(0), size, 0)) !== size) return; // leaves the place where the reader begins
  if (dup2(fd, STDIN) === STDIN) execv(memory.textAt(2), memory.listFrom(3));
}

/** With the same arguments, and these variables besides. Returns only if it cannot be done. */
export function restartWithVariables(variables: Readonly<Record<string, string>>): void {
  if (!existsSync(ARGUMENTS)) return;
  const texts = Object.entries(variables).flat();
  const memory = inMemory([...texts, process.execPath, ...ownArguments()]);
  const { setenv, execv } = openLibrary("libc.so.6", {
    setenv: "i32 word word i32",
    execv: "i32 word word",
  });
  for (let i = 0; i < texts.length; i += 2) setenv(memory.textAt(i), memory.textAt(i + 1), 1);
  keepDescriptors();
  execv(memory.textAt(texts.length), memory.listFrom(texts.length + 1));
}

/** The runtime has marked all that this process inherited to be closed on exec: a manager's sockets, `--config <(COMMAND)`, the lock of a
 *  script. Its own descriptors are epolls and events, which have no path and no socket. */
function keepDescriptors(): void {
  const { fcntl } = openLibrary("libc.so.6", { fcntl: "i32 i32 i32 i32" });
  for (const fd of readdirSync(DESCRIPTORS)) if (!isOfRuntime(fd)) fcntl(Number(fd), F_SETFD, 0);
}
function isOfRuntime(fd: string): boolean {
  try {
    return readlinkSync(`${DESCRIPTORS}/${fd}`).startsWith("anon_inode:");
  } catch {
    return true; // closed by now: it was open for the list
  }
}

const ownArguments = (): readonly string[] =>
  readFileSync(ARGUMENTS, "utf8").split("\0").slice(0, -1);

/** As C has them: each text ends with a zero, and so does the list of their addresses. */
function inMemory(texts: readonly string[]): {
  textAt(index: number): number;
  /** Address of the list without the first `index` texts. */
  listFrom(index: number): number;
} {
  const encoded = texts.map((text) => Buffer.from(`${text}\0`));
  const pointersBytes = 8 * (encoded.length + 1);
  const bytes = encoded.reduce((sum, { length }) => sum + length, pointersBytes);
  const arena = mapArena(Math.ceil(bytes / PAGE_BYTES) * PAGE_BYTES);
  const pointers = new BigUint64Array(arena.buffer, 0, encoded.length + 1); // the last one stays null
  let at = pointersBytes;
  for (const [i, text] of encoded.entries()) {
    arena.bytes.set(text, at);
    pointers[i] = BigInt(arena.base + at);
    at += text.length;
  }
  return {
    textAt: (index) => Number(pointers[index]),
    listFrom: (index) => arena.base + 8 * index,
  };
}
