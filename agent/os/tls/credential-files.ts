// Reads certificate files and ACME responses in a data thread. Content that the main thread has not
// stored yet takes precedence over the disk, so a full disk does not delay a renewal (ADR 95).
// The main thread reads and polls the files for all threads, so that no data thread waits for the
// disk (agent/control/identity/credential-watcher.ts). Only a handshake that needs a new file waits.

import { readFileSync, type Stats, statSync } from "node:fs";
import { decodeText } from "#agent/io/bounded-file.ts";
import type { FileContent } from "#agent/io/state-files.ts";

export interface WatchedFile {
  readonly path: string;
  /** See versionOf(). */
  readonly version: string;
  /** The content, or the reason why it cannot be read. */
  readonly text: string | { readonly error: string };
}

/** The paths that a file can have. The first that exists is used. */
export type FileSearch = readonly string[];

/** Data threads read further files themselves. */
export const WATCHED_FILES_MAX = 65_536;
const WAITERS_MAX = 4_096;

/** By absolute path. An undefined value marks a removed file. */
let unstored: ReadonlyMap<string, string | undefined> = new Map();
let watched: ReadonlyMap<string, WatchedFile> = new Map();
let requestWatch: ((searches: readonly FileSearch[]) => void) | undefined;
/** The callbacks of whenInMemory(), by their searches as JSON. */
const waiting = new Map<string, { searches: readonly FileSearch[]; waiters: (() => void)[] }>();
let updates = 0;

/** Replaces this thread's list. The paths are absolute. */
export function useUnstoredFiles(files: readonly FileContent[]): void {
  unstored = new Map(files.map(({ path, text }) => [path, text]));
}

/** Adds to this thread's list, or replaces entries. */
export function useWatchedFiles(files: readonly WatchedFile[]): void {
  watched = new Map([...watched, ...files.map((file) => [file.path, file] as const)]);
  updates++;
  for (const [key, { searches, waiters }] of waiting) {
    if (searches.every(isResolved)) {
      waiting.delete(key);
      for (const waiter of waiters) waiter();
    } else if (files.some(({ path }) => searches.some((search) => search.includes(path))))
      requestWatch?.(searches); // a file was removed, so its search continues
  }
}

/**
 * Calls `use` once these searches need no disk, if possible at once. Returns false instead if too
 * many callers wait.
 */
export function whenInMemory(searches: readonly FileSearch[], use: () => void): boolean {
  if (searches.every(isResolved)) {
    use();
    return true;
  }
  const key = JSON.stringify(searches);
  const entry = waiting.get(key) ?? { searches, waiters: [] };
  if (entry.waiters.length >= WAITERS_MAX) return false;
  if (!waiting.has(key)) requestWatch?.(searches);
  waiting.set(key, entry);
  entry.waiters.push(use);
  return true;
}

function isResolved(search: FileSearch): boolean {
  if (requestWatch === undefined || watched.size >= WATCHED_FILES_MAX) return true;
  const last = search.find((path) => !isInMemory(path) || versionOf(path) !== "none");
  return last === undefined || isInMemory(last);
}

/** Changes with each useWatchedFiles(), after which cached results may be outdated. */
export const watchedFilesGeneration = (): number => updates;

/** `request` receives the files that this thread lacks. Without it, they are read directly. */
export function onUnwatchedFiles(request: typeof requestWatch): void {
  requestWatch = request;
}

/** Whether readCredentialFile() needs no disk for this path. */
export const isInMemory = (path: string): boolean => unstored.has(path) || watched.has(path);

/** Throws if the file cannot be read. */
export function readCredentialFile(path: string): string {
  const text = unstored.has(path)
    ? unstored.get(path)
    : (watched.get(path)?.text ?? decodeText(readFileSync(path)));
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
  requestWatch?.([[path]]);
  try {
    return versionOfStats(statSync(path, { throwIfNoEntry: false }));
  } catch {
    return "inaccessible"; // reading it reports the reason
  }
}

export const versionOfStats = (found: Stats | undefined): string =>
  found === undefined ? "none" : `${found.ino} ${found.size} ${found.mtimeMs} ${found.ctimeMs}`;
