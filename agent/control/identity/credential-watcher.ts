// Polls the certificate files that data threads use, and sends them the changes. A data thread then
// never waits for the disk, and keeps the last content while the disk is paused.
import { readFile, stat } from "node:fs/promises";
import { SLACK_MS } from "#agent/base/clock.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { FileContent } from "#agent/io/state-files.ts";
import { versionOfStats, type WatchedFile } from "#agent/os/tls/credential-files.ts";

/** The pause is longer with many files, so that at most 1,000 are polled in a second. */
const POLL_EVERY_MS = 3 * SLACK_MS;
/** Data threads read further files themselves. */
const FILES_MAX = 65_536;

export interface CredentialWatcherDeps extends TaskDeps {
  publish(changed: readonly WatchedFile[]): void;
}

export class CredentialWatcher implements Subsystem {
  readonly #deps: CredentialWatcherDeps;
  readonly #task: PeriodicTask;
  /** The published version of each path. */
  readonly #versions = new Map<string, string | undefined>();
  #unstored: ReadonlySet<string> = new Set();

  constructor(deps: CredentialWatcherDeps) {
    this.#deps = deps;
    const everyMs = () => Math.max(POLL_EVERY_MS, this.#versions.size);
    this.#task = new PeriodicTask({ everyMs }, deps, () => this.#poll());
  }

  watch(path: string): void {
    if (this.#versions.has(path) || this.#versions.size >= FILES_MAX) return;
    this.#versions.set(path, undefined);
    void this.#task.request();
  }

  /** Publishes these files too, so that a thread does not return to older content once they are stored. */
  useUnstored(files: readonly FileContent[]): void {
    this.#unstored = new Set(files.map(({ path }) => path));
    const changed = files
      .filter(({ path }) => this.#versions.has(path) || this.#versions.size < FILES_MAX)
      .filter(({ path, text = "none" }) => this.#versions.get(path) !== text)
      .map(({ path, text }) => ({
        path,
        version: text ?? "none",
        text: text ?? { error: `${path} was removed` },
      }));
    this.#publish(changed);
    if (changed.length > 0 && !this.#task.isStopped) this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  async #poll(): Promise<void> {
    const found: [file: WatchedFile, before: string | undefined][] = [];
    for (const [path, before] of this.#versions) {
      if (this.#unstored.has(path)) continue;
      const version = await stat(path).then(versionOfStats, (cause) =>
        ["ENOENT", "ENOTDIR"].includes(codeOf(cause) ?? "") ? "none" : "inaccessible",
      );
      if (version === before) continue;
      const text = await readFile(path, "utf8").catch((cause) => ({ error: messageOf(cause) }));
      found.push([{ path, version, text }, before]);
    }
    // All at once, because a certificate and its key change together. useUnstored() may have overtaken a read.
    this.#publish(
      found.flatMap(([file, before]) => (this.#versions.get(file.path) === before ? file : [])),
    );
  }

  #publish(changed: readonly WatchedFile[]): void {
    for (const { path, version } of changed) this.#versions.set(path, version);
    if (changed.length > 0) this.#deps.publish(changed);
  }
}
