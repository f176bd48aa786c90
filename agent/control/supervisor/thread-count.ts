// Persists the number of data threads that the last version configured. It has its own file,
// because threads start before the agent reads any version.
import type { StateFiles } from "#agent/io/state-files.ts";

const FILE = "threads";
const BYTES_MAX = 16;

export class ThreadCount {
  readonly #files: StateFiles;
  #stored: number | undefined;

  constructor(files: StateFiles) {
    this.#files = files;
  }

  /** Number of threads to start: at most `cores`, which is also the default. */
  async read(cores: number): Promise<number> {
    const text = await this.#files.read(FILE, BYTES_MAX).catch(() => undefined);
    this.#stored = Math.trunc(Number(text ?? 0)) || undefined;
    return Math.max(1, Math.min(this.#stored ?? cores, cores));
  }

  /** Stores the number for the next start. */
  write(count: number | undefined): void {
    if (count === this.#stored) return;
    this.#stored = count;
    void this.#files.store(FILE, `${count ?? 0}\n`);
  }
}
