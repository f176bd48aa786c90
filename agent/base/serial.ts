// A promise queue: runs asynchronous tasks one at a time, in the order of the calls.

const ignore = (): void => undefined;

export class Serial {
  /** Holds no result, so that a large one does not stay in memory. */
  #last: Promise<void> = Promise.resolve();

  /** The caller must handle the task's error. The next task runs in either case. */
  run<T>(task: () => T | Promise<T>): Promise<T> {
    const done = this.#last.then(task);
    this.#last = done.then(ignore, ignore);
    return done;
  }

  /** Queues a task that has no caller to wait for it. Its error is an unhandled rejection. */
  enqueue(task: () => unknown): void {
    // run() has marked its own promise as handled, so a derived promise must carry the error.
    void this.run(task).then(ignore);
  }

  /** Resolves when all tasks that are queued now have ended. Never rejects. */
  idle(): Promise<void> {
    return this.#last;
  }
}
