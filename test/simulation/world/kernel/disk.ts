// A journaling file system in memory. Any fsync() commits all changes of directories, but only its
// own file's bytes. The kernel commits the rest after 5 s and 30 s. Permissions are not enforced.
import { basename, dirname, resolve } from "node:path";
import type { Clock } from "#agent/base/clock.ts";
import { systemError } from "./open-file.ts";
import type { Socket } from "./socket.ts";

const COMMIT_MS = 5_000;
const WRITEBACK_MS = 30_000;

export interface Inode {
  readonly type: "file" | "directory" | "link" | "socket";
  readonly ino: number;
  readonly entries: Map<string, Inode>;
  /** A file's content, or a link's target. */
  bytes: Buffer;
  mode: number;
  uid: number;
  mtimeMs: number;
  socket?: Socket;
}

export class Disk {
  /** No file can grow. */
  isFull = false;
  /** The longest time of an asynchronous fsync(). */
  syncMs = 3;
  readonly #clock: Clock;
  readonly #root: Inode;
  #inodes = 0;
  #journal: { readonly atMs: number; undo(): void }[] = [];
  /** The durable bytes of each file that has changed since. */
  readonly #dirty = new Map<Inode, { readonly atMs: number; readonly bytes: Buffer }>();

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#root = this.#newInode("directory", 0o755, 0);
  }

  #newInode(type: Inode["type"], mode: number, uid: number): Inode {
    const empty = { entries: new Map(), bytes: Buffer.alloc(0) };
    return { type, mode, uid, ino: ++this.#inodes, mtimeMs: this.#clock.wallMs(), ...empty };
  }

  find(path: string, followsLink = true): Inode | undefined {
    const names = resolve("/", path).split("/");
    let inode: Inode | undefined = this.#root;
    for (let i = 1; i < names.length && names[i] !== ""; i++) {
      inode = inode?.entries.get(names[i] as string);
      if (inode?.type === "link" && (followsLink || i < names.length - 1))
        inode = this.find(resolve("/", ...names.slice(0, i), inode.bytes.toString()));
    }
    return inode;
  }

  get(path: string, followsLink = true): Inode {
    const inode = this.find(path, followsLink);
    if (inode !== undefined) return inode;
    this.entriesOf(dirname(path)); // a parent's error comes first
    throw systemError("ENOENT", path);
  }

  entriesOf(path: string, followsLink = true): Map<string, Inode> {
    const { type, entries } = this.get(path, followsLink);
    if (type !== "directory") throw systemError("ENOTDIR", path);
    return entries;
  }

  create(path: string, type: Inode["type"], mode: number, uid: number): Inode {
    if (this.find(path, false) !== undefined) throw systemError("EEXIST", path);
    const inode = this.#newInode(type, mode, uid);
    this.link(path, inode);
    return inode;
  }

  /** Returns the first directory that it created. */
  createDirectories(path: string, mode: number, uid: number): string | undefined {
    if (this.find(path)?.type === "directory") return undefined;
    const parent = dirname(path);
    const first = this.find(parent, false) ? undefined : this.createDirectories(parent, mode, uid);
    this.create(path, "directory", mode, uid);
    return first ?? path;
  }

  /** Replaces the directory entry. */
  link(path: string, inode: Inode | undefined): void {
    const entries = this.entriesOf(dirname(path));
    const name = basename(path);
    const set = (to: Inode | undefined) => (to ? entries.set(name, to) : entries.delete(name));
    const before = entries.get(name);
    this.#journal.push({ atMs: this.#clock.nowMs(), undo: () => set(before) });
    set(inode);
  }

  unlink(path: string): void {
    this.link(path, undefined);
  }

  write(inode: Inode, bytes: Buffer): void {
    if (this.isFull && bytes.length > inode.bytes.length)
      throw systemError("ENOSPC", "no space left on device, write");
    const atMs = this.#clock.nowMs();
    const dirty = this.#dirty.get(inode);
    if (dirty === undefined || atMs - dirty.atMs >= WRITEBACK_MS)
      this.#dirty.set(inode, { atMs, bytes: inode.bytes });
    inode.bytes = bytes;
    inode.mtimeMs = this.#clock.wallMs();
  }

  sync(inode: Inode): void {
    this.#dirty.delete(inode);
    this.#journal = [];
  }

  /** Durably replaces a file or a link, as a package or an administrator does. */
  install(path: string, content: string | Buffer, type: Inode["type"] = "file", uid = 0): void {
    this.createDirectories(dirname(path), 0o700, uid);
    const inode = { ...this.#newInode(type, 0o600, uid), bytes: Buffer.from(content) };
    this.link(path, inode);
    this.sync(inode);
  }

  loseUnsynced(): void {
    const nowMs = this.#clock.nowMs();
    for (const { atMs, undo } of this.#journal.splice(0).reverse())
      if (nowMs - atMs < COMMIT_MS) undo();
    for (const [inode, { atMs, bytes }] of this.#dirty)
      if (nowMs - atMs < WRITEBACK_MS) inode.bytes = bytes;
    this.#dirty.clear();
  }
}
