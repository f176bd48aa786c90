// Random numbers from the operating system, fetched in blocks. A 32-bit seed would repeat among the
// threads of a large mesh.
import type { Random } from "#agent/base/clock.ts";

export class SystemRandom implements Random {
  readonly #block = new Int32Array(2048);
  #left = 0;

  int32(): number {
    if (this.#left === 0) this.#left = crypto.getRandomValues(this.#block).length;
    return this.#block[--this.#left] as number;
  }

  unit(): number {
    return (this.int32() >>> 0) / 0x1_0000_0000;
  }
}
