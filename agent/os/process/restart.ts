// Re-executes this process. execve(2) keeps the pid, parent, terminal, inherited descriptors and
// environment, and /proc/PID/cmdline then shows the new arguments.
// Files are read through libc, because loading node:fs would add 3 ms to every start of an agent.
import { mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { F_SETFD } from "#agent/os/sys/libc.ts";
import { createMemfd } from "#agent/os/sys/syscalls.ts";

const STDIN = 0;
const ARGUMENTS = "/proc/self/cmdline";
const DESCRIPTORS = "/proc/self/fd";
const PAGE_BYTES = 4_096;
/** Offsets in struct dirent64. */
const RECORD_BYTES_AT = 16;
const NAME_AT = 19;

/**
 * `args` replace all arguments after the program name. `input` becomes standard input, as a memfd
 * that only this process and root can open; `name` appears in /proc/PID/fd/0. Returns only on
 * failure.
 */
export function restartWith(
  args: readonly string[],
  input: { readonly name: string; readonly text: string },
): void {
  const before = ownArguments();
  if (before.length === 0) return; // without /proc, other users cannot read the arguments either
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
  const { pwrite, dup2, execv } = openLibrary("libc.so.6", {
    pwrite: "word i32 word word word",
    dup2: "i32 i32 i32",
    execv: "i32 word word",
  });
  const fd = createMemfd(memory.textAt(1));
  if (fd < 0) return;
  const size = Buffer.byteLength(input.text);
  if (Number(pwrite(fd, memory.textAt(0), size, 0)) !== size) return; // pwrite leaves the file offset at 0 for the reader
  if (dup2(fd, STDIN) === STDIN) execv(memory.textAt(2), memory.listFrom(3));
}

/**
 * Restarts with the same arguments and these additional environment variables. Returns only on
 * failure.
 */
export function restartWithVariables(variables: Readonly<Record<string, string>>): void {
  const args = ownArguments();
  if (args.length === 0) return;
  const texts = Object.entries(variables).flat();
  const memory = inMemory([...texts, process.execPath, ...args]);
  const { setenv, execv } = openLibrary("libc.so.6", {
    setenv: "i32 word word i32",
    execv: "i32 word word",
  });
  for (let i = 0; i < texts.length; i += 2) setenv(memory.textAt(i), memory.textAt(i + 1), 1);
  keepDescriptors();
  execv(memory.textAt(texts.length), memory.listFrom(texts.length + 1));
}

/**
 * Clears close-on-exec, which the runtime set on all inherited descriptors: the service manager's
 * sockets, `--config <(COMMAND)`, a script's lock. The runtime's own descriptors are epoll and
 * event fds, which are anonymous inodes.
 */
function keepDescriptors(): void {
  const { fcntl, readlink, getdirentries64 } = openLibrary("libc.so.6", {
    fcntl: "i32 i32 i32 i32",
    readlink: "i32 at at u32",
    getdirentries64: "i32 i32 at u32 at",
  });
  const { base, buffer } = mapArena(PAGE_BYTES);
  const page = Buffer.from(buffer);
  const entries = readAll(DESCRIPTORS, (fd, at, bytes) => getdirentries64(fd, at, bytes, base));
  for (let at = 0; at < entries.length; at += entries.readUInt16LE(at + RECORD_BYTES_AT)) {
    const name = entries.toString("latin1", at + NAME_AT, entries.indexOf(0, at + NAME_AT));
    const linkAt = page.write(`${DESCRIPTORS}/${name}\0`);
    // Fails for `.`, `..` and the descriptor that was open for the listing.
    const bytes = readlink(base, base + linkAt, PAGE_BYTES - linkAt);
    if (bytes > 0 && !page.toString("latin1", linkAt, linkAt + bytes).startsWith("anon_inode:"))
      fcntl(Number(name), F_SETFD, 0);
  }
}

/** Empty without /proc. */
function ownArguments(): readonly string[] {
  const { read } = openLibrary("libc.so.6", { read: "i32 i32 at u32" });
  return readAll(ARGUMENTS, read).toString().split("\0").slice(0, -1);
}

/** `read` behaves like read(2). The result is empty if the path cannot be opened. */
function readAll(path: string, read: (fd: number, at: number, bytes: number) => number): Buffer {
  const { open, close } = openLibrary("libc.so.6", { open: "i32 at i32", close: "i32 i32" });
  const { base, bytes } = mapArena(PAGE_BYTES);
  bytes.set(Buffer.from(path));
  const fd = open(base, 0);
  if (fd < 0) return Buffer.alloc(0);
  const parts: Uint8Array[] = [];
  let count = read(fd, base, PAGE_BYTES);
  for (; count > 0; count = read(fd, base, PAGE_BYTES)) parts.push(bytes.slice(0, count));
  close(fd);
  if (count < 0) throw new Error(`cannot read ${path}: /proc must be mounted and readable`);
  return Buffer.concat(parts);
}

/** Lays texts out as C strings, with a null-terminated array of their addresses. */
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
