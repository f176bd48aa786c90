// Who waits for something to hold, and is asked again whenever it may.

export class Waiters {
  readonly #checks = new Set<() => void>();

  /** Resolves when it holds, or when the time is over: what was waited for then comes late, and is logged by who is late. */
  until(ms: number, condition: () => boolean): Promise<void> {
    if (condition()) return Promise.resolve();
    return new Promise((resolve) => {
      const end = (): void => {
        clearTimeout(timer);
        this.#checks.delete(check);
        resolve();
      };
      const check = (): void => {
        if (condition()) end();
      };
      const timer = setTimeout(end, ms);
      this.#checks.add(check);
    });
  }

  /** Something changed. */
  wake(): void {
    for (const check of [...this.#checks]) check();
  }
}
