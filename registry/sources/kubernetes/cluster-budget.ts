// Limits that all collections of one cluster share. There are hundreds of collections, so their own
// limits add up to more memory than a server has.

const LISTS_MAX = 4;

export class ClusterBudget {
  /** The weight that its collections may still store. One namespace can use half of it. */
  weightLeft = 1_000_000;
  #lists = 0;
  readonly #waiting: (() => void)[] = [];

  /** Runs `list` once fewer than LISTS_MAX others run. */
  async queueList(list: () => Promise<void>): Promise<void> {
    if (this.#lists++ >= LISTS_MAX) await new Promise<void>((start) => this.#waiting.push(start));
    try {
      await list();
    } finally {
      this.#lists--;
      this.#waiting.shift()?.();
    }
  }
}
