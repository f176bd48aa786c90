// Stores which hosts are down. A restarted agent would otherwise send them traffic until gossip has
// confirmed each failure again, which takes seconds.
import type { Timer } from "#agent/base/clock.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { StateFiles } from "#agent/io/state-files.ts";

const FILE = "down-hosts.json";
const FILE_BYTES_MAX = 4 * 1_048_576;
/** A partition marks many hosts down, one by one. */
const WRITE_DELAY_MS = 200;

export interface DownHostsFileDeps extends Pick<RuntimeDeps, "log" | "timers"> {
  readonly files: Pick<StateFiles, "read" | "store">;
}

export class DownHostsFile {
  /** The host names that the previous process stored. */
  loaded: readonly string[] = [];
  readonly #deps: DownHostsFileDeps;
  readonly #current: () => readonly string[];
  #write: Timer | undefined;

  constructor(deps: DownHostsFileDeps, current: () => readonly string[]) {
    this.#deps = deps;
    this.#current = current;
  }

  /** Never rejects. */
  async load(): Promise<void> {
    try {
      const names: unknown[] = JSON.parse(
        (await this.#deps.files.read(FILE, FILE_BYTES_MAX)) ?? "[]",
      );
      this.loaded = names.filter((name) => typeof name === "string");
    } catch (cause) {
      this.#deps.log.warn("ignoring the stored down hosts", { file: FILE, cause: String(cause) });
    }
  }

  storeSoon(): void {
    this.#write ??= this.#deps.timers.after(WRITE_DELAY_MS, () => this.flush());
  }

  /** Writes now if a write is due. */
  flush(): void {
    if (this.#write === undefined) return;
    this.#write.cancel();
    this.#write = undefined;
    void this.#deps.files.store(FILE, JSON.stringify(this.#current()));
  }
}
