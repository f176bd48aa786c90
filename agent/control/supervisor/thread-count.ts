// Persists the number of data threads that the last version configured. It has its own file,
// because threads start before the agent reads any version.
import { join } from "node:path";
import type { Log } from "../../base/log.ts";
import { readIfExists, writeDurably } from "../../io/atomic-file.ts";

const BYTES_MAX = 16;

export class ThreadCount {
  readonly #path: string;
  readonly #log: Log;
  #stored: number | undefined;

  constructor(stateDir: string, log: Log) {
    this.#path = join(stateDir, "threads");
    this.#log = log;
  }

  /** Number of threads to start: at most `cores`, which is also the default. */
  async read(cores: number): Promise<number> {
    const text = await readIfExists(this.#path, BYTES_MAX).catch(() => undefined);
    this.#stored = Math.trunc(Number(text ?? 0)) || undefined;
    return Math.max(1, Math.min(this.#stored ?? cores, cores));
  }

  /** Stores the number for the next start. */
  async write(count: number | undefined): Promise<void> {
    if (count === this.#stored) return;
    this.#stored = count;
    await writeDurably(this.#path, `${count ?? 0}\n`).catch((cause: unknown) =>
      this.#log.warn("cannot store the number of threads", { cause: String(cause) }),
    );
  }
}
