// Waits for conditions, which are checked again on each wake().

export class Waiters {
  readonly #checks = new Set<() => void>();

  /**
   * Resolves when the condition holds, or after `ms`. A timeout is not reported here: the late
   * component logs it.
   */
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

  /** Checks all conditions again. */
  wake(): void {
    for (const check of [...this.#checks]) check();
  }
}
