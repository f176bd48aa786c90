// Atomic, durable file writes: write a temporary file, fsync, rename, then fsync the directory. The
// mode is 0600, because most of these files hold keys or trust settings.
import type { FileHandle } from "node:fs/promises";
import { mkdir, open, readdir, readFile, rename, rm, stat } from "node:fs/promises";
import { dirname, join } from "node:path";

/** `mode` overrides 0600, regardless of the umask. */
export async function writeDurably(path: string, text: string, mode?: number): Promise<void> {
  const directory = dirname(path);
  const draft = `${path}.${crypto.randomUUID()}${DRAFT_SUFFIX}`;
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
    await rm(draft, { force: true });
    throw cause;
  }
  await flushDirectory(directory);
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

const DRAFT_SUFFIX = ".draft";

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

async function flushDirectory(path: string): Promise<void> {
  const directory = await open(path, "r");
  try {
    await directory.sync();
  } finally {
    await directory.close();
  }
}

const isMissing = (cause: unknown): boolean =>
  cause instanceof Error && (cause as NodeJS.ErrnoException).code === "ENOENT";
