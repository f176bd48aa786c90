// The number of data threads that the last version asked for. Threads start before the agent reads any version, so it has a file of its own.
import { join } from "node:path";
import type { Log } from "../../base/log.ts";
import { readIfExists, writeDurably } from "../../os/files/atomic-file.ts";

const BYTES_MAX = 16;

export class ThreadCount {
  readonly #path: string;
  readonly #log: Log;
  #stored: number | undefined;

  constructor(stateDir: string, log: Log) {
    this.#path = join(stateDir, "threads");
    this.#log = log;
  }

  /** Threads to start now: `cores` at most, and `cores` where no version set a number. */
  async read(cores: number): Promise<number> {
    const text = await readIfExists(this.#path, BYTES_MAX).catch(() => undefined);
    this.#stored = Math.trunc(Number(text ?? 0)) || undefined;
    return Math.max(1, Math.min(this.#stored ?? cores, cores));
  }

  /** For the next start. */
  async write(count: number | undefined): Promise<void> {
    if (count === this.#stored) return;
    this.#stored = count;
    await writeDurably(this.#path, `${count ?? 0}\n`).catch((cause: unknown) =>
      this.#log.warn("cannot keep the number of threads", { cause: String(cause) }),
    );
  }
}
