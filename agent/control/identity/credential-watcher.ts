// Reads and polls the certificate files that data threads use, and sends them the changes. A data thread then
// never waits for the disk, and keeps the last content while the disk is paused.

import { readFile, stat } from "node:fs/promises";
import { SLACK_MS } from "#agent/base/clock.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { Serial } from "#agent/base/serial.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import { decodeText } from "#agent/io/bounded-file.ts";
import type { FileContent } from "#agent/io/state-files.ts";
import {
  type FileSearch,
  versionOfStats,
  WATCHED_FILES_MAX,
  type WatchedFile,
} from "#agent/os/tls/credential-files.ts";

/** The pause is longer with many files, so that at most 1,000 are polled in a second. */
const POLL_EVERY_MS = 3 * SLACK_MS;

export interface CredentialWatcherDeps extends TaskDeps {
  publish(changed: readonly WatchedFile[]): void;
}

export class CredentialWatcher implements Subsystem {
  readonly #deps: CredentialWatcherDeps;
  readonly #task: PeriodicTask;
  /** The published version of each path. */
  readonly #versions = new Map<string, string>();
  /** Apart from the polls, which take long with many files. */
  readonly #firstReads = new Serial();
  #unstored: ReadonlySet<string> = new Set();

  constructor(deps: CredentialWatcherDeps) {
    this.#deps = deps;
    const everyMs = () => Math.max(POLL_EVERY_MS, this.#versions.size);
    this.#task = new PeriodicTask({ everyMs }, deps, () => this.#poll());
  }

  /** Publishes each search's paths, up to the first that exists. Never rejects. */
  watch(searches: readonly FileSearch[]): Promise<void> {
    return this.#firstReads.run(async () => {
      const found = new Map<string, WatchedFile>();
      for (const search of searches)
        for (const path of search) {
          const known = this.#versions.get(path) ?? found.get(path)?.version;
          const version = known ?? (await versionAt(path));
          if (known === undefined) found.set(path, await readWatched(path, version));
          if (version !== "none") break;
        }
      const added = [...found.values()].filter(({ path }) => !this.#versions.has(path));
      this.#publish(added.slice(0, WATCHED_FILES_MAX - this.#versions.size));
    });
  }

  /** Publishes these files too, so that a thread does not return to older content once they are stored. */
  useUnstored(files: readonly FileContent[]): void {
    this.#unstored = new Set(files.map(({ path }) => path));
    const changed = files
      .filter(({ path }) => this.#versions.has(path) || this.#versions.size < WATCHED_FILES_MAX)
      .filter(({ path, text = "none" }) => this.#versions.get(path) !== text)
      .map(({ path, text }) => ({
        path,
        version: text ?? "none",
        text: text ?? { error: `${path} was removed` },
      }));
    this.#publish(changed);
  }

  stop(): void {
    this.#task.stop();
  }

  async #poll(): Promise<void> {
    const found: [file: WatchedFile, before: string][] = [];
    for (const [path, before] of this.#versions) {
      if (this.#unstored.has(path)) continue;
      const version = await versionAt(path);
      if (version !== before) found.push([await readWatched(path, version), before]);
    }
    // All at once, because a certificate and its key change together. useUnstored() may have overtaken a read.
    this.#publish(
      found.flatMap(([file, before]) => (this.#versions.get(file.path) === before ? file : [])),
    );
  }

  #publish(changed: readonly WatchedFile[]): void {
    for (const { path, version } of changed) this.#versions.set(path, version);
    if (changed.length === 0) return;
    this.#deps.publish(changed);
    if (!this.#task.isStopped) this.#task.start();
  }
}

const versionAt = (path: string): Promise<string> =>
  stat(path).then(versionOfStats, (cause) =>
    ["ENOENT", "ENOTDIR"].includes(codeOf(cause) ?? "") ? "none" : "inaccessible",
  );

async function readWatched(path: string, version: string): Promise<WatchedFile> {
  const text = await readFile(path).then(decodeText, (cause) => ({ error: messageOf(cause) }));
  return { path, version, text };
}
