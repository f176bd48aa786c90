// Reads certificate files and ACME responses in a data thread. Content that the main thread has not
// stored yet takes precedence over the disk, so a full disk does not delay a renewal (ADR 95).
// After a file's first use the main thread polls it for all threads, so that no handshake waits for
// the disk (agent/control/identity/credential-watcher.ts).
import { readFileSync, type Stats, statSync } from "node:fs";
import type { FileContent } from "#agent/io/state-files.ts";

export interface WatchedFile {
  readonly path: string;
  /** See versionOf(). */
  readonly version: string;
  /** The content, or the reason why it cannot be read. */
  readonly text: string | { readonly error: string };
}

/** By absolute path. An undefined value marks a removed file. */
let unstored: ReadonlyMap<string, string | undefined> = new Map();
let watched: ReadonlyMap<string, WatchedFile> = new Map();
let requestWatch: ((path: string) => void) | undefined;
let updates = 0;

/** Replaces this thread's list. The paths are absolute. */
export function useUnstoredFiles(files: readonly FileContent[]): void {
  unstored = new Map(files.map(({ path, text }) => [path, text]));
}

/** Adds to this thread's list, or replaces entries. */
export function useWatchedFiles(files: readonly WatchedFile[]): void {
  watched = new Map([...watched, ...files.map((file) => [file.path, file] as const)]);
  updates++;
}

/** Changes with each useWatchedFiles(), after which cached results may be outdated. */
export const watchedFilesGeneration = (): number => updates;

/** `request` receives each path that versionOf() had to look up on the disk. */
export function onUnwatchedFile(request: (path: string) => void): void {
  requestWatch = request;
}

/** Whether readCredentialFile() needs no disk for this path. */
export const isInMemory = (path: string): boolean => unstored.has(path) || watched.has(path);

/** Throws if the file cannot be read. */
export function readCredentialFile(path: string): string {
  const text = unstored.has(path)
    ? unstored.get(path)
    : (watched.get(path)?.text ?? readFileSync(path, "utf8"));
  if (typeof text !== "string") throw new Error(text?.error ?? `${path} was removed`);
  return text;
}

/**
 * Changes when the file's content, owner or mode does. `none` if the file is missing, and
 * `inaccessible` if its directory cannot be searched.
 */
export function versionOf(path: string | undefined): string {
  if (path === undefined) return "none";
  if (unstored.has(path)) return unstored.get(path) ?? "none";
  const known = watched.get(path);
  if (known !== undefined) return known.version;
  requestWatch?.(path);
  try {
    return versionOfStats(statSync(path, { throwIfNoEntry: false }));
  } catch {
    return "inaccessible"; // reading it reports the reason
  }
}

export const versionOfStats = (found: Stats | undefined): string =>
  found === undefined ? "none" : `${found.ino} ${found.size} ${found.mtimeMs} ${found.ctimeMs}`;
