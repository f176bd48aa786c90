// The only writer of a running process's state directory. The rule is: use first, store afterwards,
// keep trying (ADR 95). A component uses a value at once and passes it to store(). The latest
// content of each file stays in memory until a write succeeds, and reads return that content.
//
//   store() --> pending --written--> on disk
//                 ^--failed--retry--/
import { existsSync, readFileSync } from "node:fs";
import { rm, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { andMore } from "#agent/base/format/list-format.ts";
import type { Log } from "#agent/base/log.ts";
import { Serial } from "#agent/base/serial.ts";
import {
  createEmptyFiles,
  flushDirectory,
  namesIn,
  readIfExists,
  removeFiles,
  writeDurably,
} from "./atomic-file.ts";

/**
 * `path` is relative to the state directory. Without `text` and `emptyFiles`, the file or directory
 * is removed.
 */
export interface FileContent {
  readonly path: string;
  readonly text?: string | undefined;
  /**
   * `path` is a directory of empty files. `add` creates the missing names, and `retain` removes all
   * other names. Reads see these files only once they are on disk.
   */
  readonly emptyFiles?: { readonly is: "add" | "retain"; readonly names: readonly string[] };
}

/** Files that are written in this order. A failure leaves the later ones untouched. */
export type FileGroup = readonly [name: string, files: readonly FileContent[]];

export const STORE_RETRY_MS = 2_000;

export class StateFiles {
  readonly directory: string;
  readonly #deps: { readonly timers: Timers; readonly log: Log };
  /** By group name. */
  readonly #pending = new Map<string, readonly FileContent[]>();
  /** The reason of each group's last failed write. */
  readonly #failures = new Map<string, string>();
  /** By path. See readCached(). */
  readonly #cached = new Map<string, string | undefined>();
  readonly #queue = new Serial();
  readonly #listeners: ((group: string) => void)[] = [];
  #retry: Timer | undefined;
  #isPaused = false;

  /** `inherited` is the `unstored` list of the process that this one replaces. */
  constructor(
    directory: string,
    deps: { readonly timers: Timers; readonly log: Log },
    inherited: readonly FileGroup[] = [],
  ) {
    this.directory = directory;
    this.#deps = deps;
    for (const [group, files] of inherited) {
      this.#pending.set(group, files);
      this.#failures.set(group, "the previous process could not write it");
    }
    this.#scheduleRetry();
  }

  /** Stores one file, as a group with the name of its path. See storeGroup(). */
  store(path: string, text: string | undefined): Promise<boolean> {
    return this.storeGroup(path, [{ path, text }]);
  }

  /**
   * Replaces the group's pending content. Resolves after the first attempt, to true if it
   * succeeded. Never rejects.
   */
  storeGroup(group: string, files: readonly FileContent[]): Promise<boolean> {
    this.#pending.set(group, files);
    for (const { path, text } of files)
      for (const known of this.#cached.keys())
        if (known === path) this.#cached.set(known, text);
        else if (known.startsWith(`${path}/`)) this.#cached.set(known, undefined);
    this.#notify(group);
    return this.#queue.run(() => this.#attempt(group));
  }

  /** Like readIfExists(), but pending content takes precedence over the disk. */
  async read(path: string, bytesMax: number): Promise<string | undefined> {
    const pending = this.#pendingAt(path);
    return pending ? pending.text : await readIfExists(join(this.directory, path), bytesMax);
  }

  /** Like read(), for a small file. Throws if the file is missing. */
  readSync(path: string): string {
    return this.#pendingAt(path)?.text ?? readFileSync(join(this.directory, path), "utf8");
  }

  /**
   * Like readSync(), for a file that is read again and again. Only the first call waits for the
   * disk. Returns undefined if the file is missing.
   */
  readCached(path: string): string | undefined {
    if (!this.#cached.has(path))
      this.#cached.set(path, this.has(path) ? this.readSync(path) : undefined);
    return this.#cached.get(path);
  }

  /** Whether read() would find the file. */
  has(path: string): boolean {
    const pending = this.#pendingAt(path);
    return pending ? pending.text !== undefined : existsSync(join(this.directory, path));
  }

  /** The entries of a subdirectory that are on disk, or have a pending write or removal. */
  async names(directory: string): Promise<string[]> {
    const pending = this.#pendingFiles
      .filter(({ path }) => path.startsWith(`${directory}/`))
      .map(({ path }) => path.slice(directory.length + 1).split("/")[0] as string);
    return [...new Set([...(await namesIn(join(this.directory, directory))), ...pending])];
  }

  isPending(group: string): boolean {
    return this.#pending.has(group);
  }

  /** All content that is not on disk yet. */
  get unstored(): readonly FileGroup[] {
    return [...this.#pending];
  }

  /** The names of the groups whose last write failed. */
  get failed(): readonly string[] {
    return [...this.#failures.keys()];
  }

  /** One sentence about the failed writes. Undefined if there are none. */
  get problem(): string | undefined {
    const [first] = this.#failures;
    if (first === undefined) return undefined;
    const more = andMore(this.#failures.size - 1);
    return `cannot store ${first[0]}${more} in ${this.directory}: ${first[1]}`;
  }

  /** Calls `listener` when a group gets new content, and after each attempt to write it. */
  watch(listener: (group: string) => void): void {
    this.#listeners.push(listener);
  }

  /** Attempts all pending writes now. Never rejects. */
  flush(): Promise<void> {
    return this.#queue.run(async () => {
      for (const group of [...this.#pending.keys()]) await this.#attempt(group);
    });
  }

  /** Makes a last attempt. Content then stays in memory until resume(). */
  async pause(): Promise<void> {
    await this.flush();
    this.#isPaused = true;
    this.#retry?.cancel();
    this.#retry = undefined;
    await this.#queue.idle();
  }

  resume(): void {
    this.#isPaused = false;
    void this.flush();
  }

  get #pendingFiles(): readonly FileContent[] {
    return [...this.#pending.values()].flat();
  }

  #pendingAt(path: string): FileContent | undefined {
    return this.#pendingFiles.find((file) => file.path === path);
  }

  async #attempt(group: string): Promise<boolean> {
    const files = this.#pending.get(group);
    if (files === undefined || this.#isPaused) return files === undefined;
    const { log } = this.#deps;
    const failure = await this.#write(files).then(() => undefined, reasonOf);
    if (failure === undefined) {
      if (this.#pending.get(group) === files) this.#pending.delete(group);
      if (this.#failures.delete(group)) log.info("stored a state file again", { file: group });
    } else {
      if (this.#failures.get(group) !== failure)
        log.error("cannot store a state file; using it from memory, and retrying", {
          file: join(this.directory, group),
          reason: failure,
        });
      this.#failures.set(group, failure);
      this.#scheduleRetry();
    }
    this.#notify(group);
    return failure === undefined;
  }

  /** Skips files that have the wanted content, because an unchanged file needs no free space. */
  async #write(files: readonly FileContent[]): Promise<void> {
    for (const { path: relative, text, emptyFiles } of files) {
      const path = join(this.directory, relative);
      if (emptyFiles !== undefined) {
        const [found, wanted] = [new Set(await namesIn(path)), new Set(emptyFiles.names)];
        if (emptyFiles.is === "add") await createEmptyFiles(path, [...wanted.difference(found)]);
        else await removeFiles(path, [...found.difference(wanted)]);
      } else if (text !== undefined) {
        if (!(await hasContent(path, text))) await writeDurably(path, text);
      } else if (await stat(path).catch(() => undefined)) {
        await rm(path, { recursive: true, force: true });
        await flushDirectory(dirname(path));
      }
    }
  }

  #scheduleRetry(): void {
    if (this.#failures.size === 0 || this.#isPaused) return;
    this.#retry ??= this.#deps.timers.after(STORE_RETRY_MS, () => {
      this.#retry = undefined;
      void this.flush();
    });
  }

  #notify(group: string): void {
    for (const listener of this.#listeners) listener(group);
  }
}

/** Larger files are written without a comparison, which would double their memory. */
const COMPARED_CHARS_MAX = 262_144;

async function hasContent(path: string, text: string): Promise<boolean> {
  if (text.length > COMPARED_CHARS_MAX) return false;
  return (await readIfExists(path, Buffer.byteLength(text)).catch(() => undefined)) === text;
}

const REASONS: Readonly<Record<string, string>> = {
  ENOSPC: "the disk is full",
  EDQUOT: "the disk quota is exceeded",
  EROFS: "the file system is read-only",
};

/** Describes a storage error that is no fault of the program. Undefined for any other error. */
export function storageFaultOf(cause: unknown): string | undefined {
  const code = codeOf(cause) ?? "";
  return Object.hasOwn(REASONS, code) ? `${REASONS[code]} (${code})` : undefined;
}

/** Omits the error's path, because the name of the temporary file differs in each attempt. */
const reasonOf = (cause: unknown): string =>
  storageFaultOf(cause) ?? messageOf(cause).replace(/, \w+ '.*$/s, "");
