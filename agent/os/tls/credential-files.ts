// Reads certificate files and ACME responses in a data thread. Content that the main thread has not
// stored yet takes precedence over the disk, so a full disk does not delay a renewal (ADR 95).
import { readFileSync, statSync } from "node:fs";
import type { FileContent } from "#agent/io/state-files.ts";

/** By absolute path. An undefined value marks a removed file. */
let unstored: ReadonlyMap<string, string | undefined> = new Map();

/** Replaces this thread's list. The paths are absolute. */
export function useUnstoredFiles(files: readonly FileContent[]): void {
  unstored = new Map(files.map(({ path, text }) => [path, text]));
}

/** Throws if the file cannot be read. */
export function readCredentialFile(path: string): string {
  const text = unstored.has(path) ? unstored.get(path) : readFileSync(path, "utf8");
  if (text === undefined) throw new Error(`${path} was removed`);
  return text;
}

/**
 * Changes when the file's content, owner or mode does. `none` if the file is missing, and
 * `inaccessible` if its directory cannot be searched.
 */
export function versionOf(path: string | undefined): string {
  if (path !== undefined && unstored.has(path)) return unstored.get(path) ?? "none";
  try {
    const found = path === undefined ? undefined : statSync(path, { throwIfNoEntry: false });
    if (found === undefined) return "none";
    return `${found.ino} ${found.size} ${found.mtimeMs} ${found.ctimeMs}`;
  } catch {
    return "inaccessible"; // reading it reports the reason
  }
}
