// node:fs and node:fs/promises on the simulated disk, with the few files of /proc that the agent needs.
import { constants } from "node:fs";
import { basename, dirname, resolve } from "node:path";
import { Readable } from "node:stream";
import type { Inode } from "#test/simulation/world/kernel/disk.ts";
import { Epoll, OpenFile, systemError } from "#test/simulation/world/kernel/open-file.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { ANY, Socket } from "#test/simulation/world/kernel/socket.ts";

const { O_APPEND, O_CREAT, O_EXCL, O_TRUNC } = constants;
const FLAGS: Readonly<Record<string, number>> = {
  w: O_CREAT | O_TRUNC,
  a: O_CREAT | O_APPEND,
  x: O_EXCL,
};
/** The units' UMask=. */
export const UMASK = 0o077;

type Data = string | Uint8Array;
interface Options {
  readonly encoding?: BufferEncoding;
  readonly flag?: string;
  readonly mode?: number;
  readonly flush?: boolean;
  readonly force?: boolean;
  readonly recursive?: boolean;
  readonly withFileTypes?: boolean;
  readonly throwIfNoEntry?: boolean;
}

export class DiskFile extends OpenFile {
  readonly node: Inode;
  readonly appends: boolean;
  position = 0;

  constructor(node: Inode, appends: boolean) {
    super();
    this.node = node;
    this.appends = appends;
  }
}

const disk = () => current().machine.disk;
const uid = () => current().process.options.uid;

function fileOf(fd: number): DiskFile {
  const file = current().process.files[fd];
  if (file instanceof DiskFile) return file;
  throw systemError("EBADF", `${fd}`);
}

const statsOf = ({ type, bytes, ino, mode, uid, mtimeMs }: Inode) => ({
  ...{ ino, mode, uid, mtimeMs },
  gid: uid,
  size: bytes.length,
  ctimeMs: mtimeMs,
  isFile: () => type === "file",
  isDirectory: () => type === "directory",
  isSymbolicLink: () => type === "link",
  isSocket: () => type === "socket",
});

const stat = (followsLink: boolean) => (path: string, options?: Options) =>
  options?.throwIfNoEntry === false && disk().find(path, followsLink) === undefined
    ? undefined
    : statsOf(disk().get(path, followsLink));

/** Only the unconnected sockets on all addresses. */
const udpTable = (): string =>
  [...current().machine.sockets.values()]
    .flatMap((sockets) => [...sockets])
    .filter((one) => one.protocol === "udp" && one.isListening && one.local.address === ANY)
    .map(({ local, uid, inode }, i) => {
      const port = local.port.toString(16).toUpperCase().padStart(4, "0");
      return `${i}: 00000000:${port} 00000000:0000 07 0:0 0:0 0 ${uid} 0 ${inode}\n`;
    })
    .join("");

/** The content or target of a file in /proc. */
function readProc(path: string): string | undefined {
  if (!path.startsWith("/proc/")) return undefined;
  const { process, machine, tid } = current();
  const [, , pid, directory, fd] = path.split("/");
  const file = process.files[Number(fd)];
  if (path === "/proc/thread-self") return `${process.pid}/task/${tid}`;
  if (path === "/proc/net/udp") return udpTable();
  if (directory === "task" && path.endsWith("/stat"))
    return `${fd} (meshctl) S${" 0".repeat(10)} ${machine.threadTimeMs / 10} 0`;
  if (directory === "status" && machine.processes.has(Number(pid))) return "State:\tS\n";
  if (directory === "fd" && file instanceof Socket) return `socket:[${file.inode}]`;
  if (directory !== "fdinfo" || !(file instanceof Epoll)) return undefined;
  return [...file.interests]
    .map(([fd, one]) => `tfd: ${fd}  ino:${one.file.inode.toString(16)}\n`)
    .join("");
}

export function openSync(path: string, how: string | number = "r", mode = 0o600): number {
  const flags =
    typeof how === "number" ? how : [...how].reduce((all, one) => all | (FLAGS[one] ?? 0), 0);
  const creates = flags & O_EXCL || (flags & O_CREAT && disk().find(path) === undefined);
  const node = creates ? disk().create(path, "file", mode & ~UMASK, uid()) : disk().get(path);
  if (flags & O_CREAT && node.type === "directory") throw systemError("EISDIR", path);
  if (flags & O_TRUNC) disk().write(node, Buffer.alloc(0));
  return current().process.open(new DiskFile(node, (flags & O_APPEND) !== 0));
}

function writeSync(fd: number, data: Data, offset = 0, length = Number.POSITIVE_INFINITY): number {
  const bytes = Buffer.from(data).subarray(offset, offset + length);
  const { process } = current();
  if (!process.isAlive) return bytes.length;
  if (fd <= 2) process.options.output(bytes.toString(), fd);
  else {
    const file = fileOf(fd);
    const old = file.node.bytes;
    const at = file.appends ? old.length : file.position;
    disk().write(
      file.node,
      Buffer.concat([old.subarray(0, at), bytes, old.subarray(at + bytes.length)]),
    );
    file.position = at + bytes.length;
  }
  return bytes.length;
}

/** Resolves the links before the last name. Throws if they lead to no directory. */
function entryPath(path: string): string {
  disk().entriesOf(dirname(path));
  return resolve(calls.realpath(dirname(path)), basename(path));
}

const calls = {
  open: openSync,
  write: writeSync,
  close: (fd: number) => void current().process.close(fd),
  stat: stat(true),
  lstat: stat(false),
  fstat: (fd: number) => (fd <= 2 ? { isFile: () => false } : statsOf(fileOf(fd).node)),
  exists: (path: string) => disk().find(path) !== undefined,
  fsync: (fd: number) => disk().sync(fileOf(fd).node),
  ftruncate: (fd: number, length = 0) =>
    disk().write(fileOf(fd).node, Buffer.concat([fileOf(fd).node.bytes], length)),
  chmod: (path: string, mode: number) => void Object.assign(disk().get(path), { mode }),
  fchmod: (fd: number, mode: number) => void Object.assign(fileOf(fd).node, { mode }),
  fchown: (fd: number, uid: number) => void Object.assign(fileOf(fd).node, { uid }),
  readlink(path: string): string {
    const target = readProc(path);
    if (target === undefined && disk().get(path, false).type !== "link")
      throw systemError("EINVAL", path);
    return target ?? disk().get(path, false).bytes.toString();
  },
  realpath(path: string): string {
    if (dirname(path) === path) return "/";
    const parent = calls.realpath(dirname(path));
    return disk().get(path, false).type === "link"
      ? calls.realpath(resolve(parent, calls.readlink(path)))
      : resolve(parent, basename(path));
  },
  read: (fd: number, to: Uint8Array, offset: number, length: number, at: number) =>
    fileOf(fd).node.bytes.copy(to, offset, at, at + length),
  readFile(path: string | number, options?: BufferEncoding | Options) {
    const node =
      typeof path === "number" ? fileOf(path).node : (readProc(path) ?? disk().get(path));
    if (typeof node === "string") return node;
    if (node.type === "directory") throw systemError("EISDIR", `${path}`);
    const encoding = typeof options === "string" ? options : options?.encoding;
    return encoding === undefined ? Buffer.from(node.bytes) : node.bytes.toString(encoding);
  },
  writeFile(path: string | number, data: Data, { flag = "w", mode, flush }: Options = {}): void {
    const fd = typeof path === "number" ? path : openSync(path, flag, mode);
    try {
      writeSync(fd, data);
      if (flush) calls.fsync(fd);
    } finally {
      if (fd !== path) calls.close(fd);
    }
  },
  copyFile: (from: string, to: string): void => calls.writeFile(to, disk().get(from).bytes),
  mkdir: (path: string, { recursive, mode = 0o700 }: Options = {}) =>
    recursive
      ? disk().createDirectories(path, mode & ~UMASK, uid())
      : void disk().create(path, "directory", mode & ~UMASK, uid()),
  readdir(path: string, options?: Options) {
    if (path === "/proc/self/fd")
      return current().process.files.flatMap((file, fd) => (file ? `${fd}` : []));
    return [...disk().entriesOf(path)].map(([name, node]) =>
      options?.withFileTypes ? { name, ...statsOf(node) } : name,
    );
  },
  rm(path: string, { force, recursive }: Options = {}): void {
    if (force && !disk().find(path, false) && disk().find(dirname(path))?.type !== "file") return;
    if (disk().get(path, false).type === "directory" && !recursive)
      throw Object.assign(systemError("EISDIR", path), { code: "ERR_FS_EISDIR" });
    disk().unlink(path);
  },
  rmdir(path: string): void {
    if (disk().entriesOf(path, false).size > 0) throw systemError("ENOTEMPTY", path);
    disk().unlink(path);
  },
  rename(from: string, to: string): void {
    const [source, target] = [entryPath(from), entryPath(to)];
    const [node, old] = [disk().get(source, false), disk().find(target, false)];
    if (node === old) return;
    if (target.startsWith(`${source}/`)) throw systemError("EINVAL", to);
    if (source.startsWith(`${target}/`)) throw systemError("ENOTEMPTY", to);
    if (old !== undefined && node.type === "directory") calls.rmdir(target);
    else if (old?.type === "directory") throw systemError("EISDIR", to);
    disk().link(target, node);
    disk().unlink(source);
  },
  link(from: string, to: string): void {
    const node = disk().get(from, false);
    if (disk().entriesOf(dirname(to)).has(basename(to))) throw systemError("EEXIST", to);
    if (node.type === "directory") throw systemError("EPERM", from);
    disk().link(to, node);
  },
  symlink(target: string, path: string): void {
    disk().create(path, "link", 0o777, uid()).bytes = Buffer.from(target);
  },
};

/** Runs the call later, as the runtime's thread pool does. A kill or a power loss can come first. */
const later =
  (call: (...args: never[]) => unknown, ...first: unknown[]) =>
  async (...rest: unknown[]) => {
    const thread = current();
    await thread.sleep(
      thread.machine.scheduler.between(0, call === calls.fsync ? disk().syncMs : 0.2),
    );
    return call(...([...first, ...rest] as never[]));
  };

const handleOf = (fd: number) => ({
  fd,
  close: later(calls.close, fd),
  [Symbol.asyncDispose]: later(calls.close, fd),
  stat: later(calls.fstat, fd),
  sync: later(calls.fsync, fd),
  datasync: later(calls.fsync, fd),
  chmod: later(calls.fchmod, fd),
  truncate: later(calls.ftruncate, fd),
  readFile: later(calls.readFile, fd),
  writeFile: later(calls.writeFile, fd),
  appendFile: later(calls.writeFile, fd),
});

export const fsPromises = {
  ...Object.fromEntries(Object.entries(calls).map(([name, call]) => [name, later(call)])),
  open: later((...args: Parameters<typeof openSync>) => handleOf(openSync(...args))),
};

export const fs = {
  ...Object.fromEntries(Object.entries(calls).map(([name, call]) => [`${name}Sync`, call])),
  constants,
  createReadStream: (path: string) => Readable.from([calls.readFile(path)]),
};
