// Seeded choices for the generators.
import { SeededRandom } from "#agent/base/clock.ts";

export class Choices {
  readonly #random: SeededRandom;

  constructor(seed: number) {
    this.#random = new SeededRandom(Number(Bun.hash.crc32(String(seed))));
  }

  of<T>(...options: readonly T[]): T {
    return options[Math.floor(this.#random.unit() * options.length)] as T;
  }

  /** True with this probability. */
  chance(probability: number): boolean {
    return this.#random.unit() < probability;
  }

  maybe<T>(value: T, probability = 0.5): T | undefined {
    return this.chance(probability) ? value : undefined;
  }

  /** One or two of the options. */
  some<T>(...options: readonly T[]): T[] {
    return [...new Set([this.of(...options), this.of(...options)].slice(this.of(0, 1)))];
  }
}

/** Enumerates all pairs as `index` counts up. Neighbouring indices differ in both items, so that a sample is varied. */
export function pairOf<T>(items: readonly T[], index: number): readonly [T, T] {
  const first = index % items.length;
  const distance = 1 + (Math.floor(index / items.length) % (items.length - 1));
  return [items[first] as T, items[(first + distance) % items.length] as T];
}
