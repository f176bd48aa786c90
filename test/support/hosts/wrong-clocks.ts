// Gives processes their own wall clocks, which a test can shift while they run (wrong-clock.c).
import { spawnSync } from "node:child_process";
import { existsSync, writeFileSync } from "node:fs";

export class WrongClocks {
  readonly #directory: string;

  /** Compiles the library into `directory`, which every user must be able to read. Needs cc. */
  constructor(directory: string) {
    this.#directory = directory;
    const source = new URL("./wrong-clock.c", import.meta.url).pathname;
    const args = ["-shared", "-fPIC", "-O1", "-o", `${directory}/wrong-clock.so`, source, "-ldl"];
    const { status, stderr, error } = spawnSync("cc", args);
    if (status !== 0) throw new Error(`cannot compile wrong-clock.c: ${error ?? stderr}`);
  }

  /** The environment of a process that uses the clock of this name. A new clock is right. */
  envOf(name: string): Record<string, string> {
    const file = `${this.#directory}/clock-${name}`;
    if (!existsSync(file)) writeFileSync(file, new Uint8Array(8), { mode: 0o644 });
    return { LD_PRELOAD: `${this.#directory}/wrong-clock.so`, WRONG_CLOCK: file };
  }

  set(name: string, aheadSeconds: number): void {
    const bytes = new Uint8Array(new BigInt64Array([BigInt(aheadSeconds)]).buffer);
    writeFileSync(`${this.#directory}/clock-${name}`, bytes, { flag: "r+" });
  }
}
