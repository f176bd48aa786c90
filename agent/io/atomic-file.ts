// Atomic, durable file writes: write a temporary file, fsync, rename, then fsync the directory. The
// mode is 0600, because most of these files hold keys or trust settings.
import {
  chmodSync,
  closeSync,
  copyFileSync,
  existsSync,
  fchmodSync,
  fchownSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import type { FileHandle } from "node:fs/promises";
import { mkdir, open, readdir, readFile, rename, rm, stat, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "#agent/base/errors.ts";

/** `mode` overrides 0600, regardless of the umask. */
export async function writeDurably(path: string, text: string, mode?: number): Promise<void> {
  const directory = dirname(path);
  const draft = draftOf(path);
  try {
    const file = await create(draft);
    try {
      if (mode !== undefined) await file.chmod(mode);
      await file.writeFile(text);
      await file.sync();
    } finally {
      await file.close();
    }
    await rename(draft, path);
  } catch (cause) {
    await rm(draft, { force: true }).catch(() => undefined); // the first error names the cause
    throw cause;
  }
  await flushDirectory(directory);
}

export interface WriteOptions {
  /** Overrides 0600, regardless of the umask. `umask` means 0666 less the umask. */
  readonly mode?: number | "umask";
  /** The file's owner. Only root can set it. */
  readonly uid?: number | undefined;
  /**
   * What reaches the disk before the call returns. With `file`, a power loss can restore the old
   * content. Default: `file_and_directory`.
   */
  readonly fsync?: "file_and_directory" | "file" | "nothing";
}

/**
 * Replaces `path` atomically, or throws. The directory must exist. Follows no symlink in it, so
 * root can write into a directory of another user.
 */
export function writeAtomicSync(
  path: string,
  data: string | Uint8Array,
  { mode, uid, fsync = "file_and_directory" }: WriteOptions = {},
): void {
  replaceSync(path, (draft) => {
    const fd = openSync(draft, "wx", mode === "umask" ? 0o666 : 0o600);
    try {
      if (typeof mode === "number") fchmodSync(fd, mode);
      if (uid !== undefined) fchownSync(fd, uid, -1);
      writeFileSync(fd, data);
      if (fsync !== "nothing") fsyncSync(fd);
    } finally {
      closeSync(fd);
    }
  });
  if (fsync === "file_and_directory") flushSync(dirname(path));
}

/** Replaces `path` by a copy of `source`, atomically and durably. Removes interrupted copies. */
export function copyAtomicSync(source: string, path: string, mode: number): void {
  for (const name of readdirSync(dirname(path)))
    if (name.startsWith(`${basename(path)}.`) && name.endsWith(DRAFT_SUFFIX))
      rmSync(join(dirname(path), name), { force: true });
  replaceSync(path, (draft) => {
    copyFileSync(source, draft);
    chmodSync(draft, mode);
    flushSync(draft);
  });
  flushSync(dirname(path));
}

/** Replaces `path` by a symlink to `target`, atomically and durably. */
export function symlinkAtomicSync(target: string, path: string): void {
  replaceSync(path, (draft) => symlinkSync(target, draft));
  flushSync(dirname(path));
}

function replaceSync(path: string, createDraft: (draft: string) => void): void {
  const draft = draftOf(path);
  try {
    createDraft(draft);
    renameSync(draft, path);
  } catch (cause) {
    rmSync(draft, { force: true });
    throw cause;
  }
}

/** Makes a file's content, or a directory's entries, survive a power loss (fsync(2)). */
export function flushSync(path: string): void {
  if (!canFlushReadOnly()) return;
  const fd = openSync(path, "r");
  try {
    fsyncSync(fd);
  } finally {
    closeSync(fd);
  }
}

/** After a power loss the file may end with only part of `text`. The directory must exist. */
export async function appendDurably(path: string, text: string): Promise<void> {
  const file = await open(path, "a", 0o600);
  try {
    await file.appendFile(text);
    await file.datasync();
    const isNew = (await file.stat()).size === Buffer.byteLength(text);
    if (isNew) await flushDirectory(dirname(path));
  } finally {
    await file.close();
  }
}

/**
 * Creates the missing directories above `path` with mode 0755, whatever the umask. The agent's user
 * and the server's user must both enter /var/lib/ironmesh, whichever command creates it.
 */
export function createParent(path: string): void {
  const parent = dirname(path);
  if (parent === path || existsSync(parent)) return;
  createParent(parent);
  mkdirSync(parent, { recursive: true, mode: 0o755 });
  chmodSync(parent, 0o755);
}

/** Creates empty files, and the directory if it is missing. One fsync covers them all. */
export async function createEmptyFiles(directory: string, names: readonly string[]): Promise<void> {
  if (names.length === 0) return;
  const isNew = (await mkdir(directory, { recursive: true, mode: 0o700 })) !== undefined;
  await forEachPath(directory, names, (path) => writeFile(path, "", { mode: 0o600 }));
  await flushDirectory(directory);
  if (isNew) await flushDirectory(dirname(directory));
}

/** A power loss can bring the files back. */
export const removeFiles = (directory: string, names: readonly string[]): Promise<void> =>
  forEachPath(directory, names, (path) => rm(path, { recursive: true, force: true }));

/** Leaves descriptors and pool threads for other work, even with thousands of files. */
const CONCURRENT_FILES_MAX = 16;

async function forEachPath(
  directory: string,
  names: readonly string[],
  run: (path: string) => Promise<void>,
): Promise<void> {
  for (let at = 0; at < names.length; at += CONCURRENT_FILES_MAX)
    await Promise.all(
      names.slice(at, at + CONCURRENT_FILES_MAX).map((name) => run(join(directory, name))),
    );
}

const DRAFT_SUFFIX = ".draft";
const draftOf = (path: string): string => `${path}.${crypto.randomUUID()}${DRAFT_SUFFIX}`;

/** Creates the directory too, if it is missing. */
async function create(path: string): Promise<FileHandle> {
  try {
    return await open(path, "wx", 0o600);
  } catch (cause) {
    if (!isMissing(cause)) throw cause;
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    return open(path, "wx", 0o600);
  }
}

/** Removes temporary files left by a crash. */
export async function removeDrafts(directory: string): Promise<void> {
  for (const name of await namesIn(directory)) {
    if (name.endsWith(DRAFT_SUFFIX)) await rm(join(directory, name), { force: true });
  }
}

/** Undefined when there is no such file. Throws when it is larger than `bytesMax` or cannot be read. */
export async function readIfExists(path: string, bytesMax: number): Promise<string | undefined> {
  try {
    const { size } = await stat(path);
    if (size > bytesMax)
      throw new Error(`${path} has ${size} bytes, more than the limit of ${bytesMax}`);
    return await readFile(path, "utf8");
  } catch (cause) {
    if (isMissing(cause)) return undefined;
    throw cause;
  }
}

export async function removeDurably(path: string): Promise<void> {
  await rm(path, { force: true });
  await flushDirectory(dirname(path));
}

export async function namesIn(directory: string): Promise<string[]> {
  try {
    return await readdir(directory);
  } catch (cause) {
    if (isMissing(cause)) return [];
    throw cause;
  }
}

/** Makes a directory's entries survive a power loss. */
export async function flushDirectory(path: string): Promise<void> {
  if (!canFlushReadOnly()) return;
  const directory = await open(path, "r");
  try {
    await directory.sync();
  } finally {
    await directory.close();
  }
}

/** FlushFileBuffers needs a handle with write access, and fails with EPERM otherwise. */
const canFlushReadOnly = (): boolean => process.platform !== "win32";

const isMissing = (cause: unknown): boolean => codeOf(cause) === "ENOENT";
