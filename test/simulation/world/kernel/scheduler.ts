// The simulation's only source of time and order. It runs one event at a time. After an event that
// ran a program's code, all promises settle before the next, so `current()` stays right in them.
import { SeededRandom, type Timer } from "#agent/base/clock.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

const nextIteration = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

export class Scheduler {
  readonly clock: VirtualClock;
  readonly random: SeededRandom;
  #afterPromises: (() => void) | undefined;
  readonly #nativeWork: (() => Promise<void>)[] = [];

  constructor(seed: number, clock = new VirtualClock()) {
    this.clock = clock;
    this.random = new SeededRandom(seed);
  }

  get nowMs(): number {
    return this.clock.nowMs();
  }

  after(ms: number, event: () => void): Timer {
    return this.clock.after(ms, event);
  }

  /** A uniform number from `min` up to `max`. */
  between(min: number, max: number): number {
    return min + this.random.unit() * (max - min);
  }

  /** Lets promises settle after the running event, and then calls `then`. */
  settle(then: () => void = () => {}): void {
    this.#afterPromises = then;
  }

  /** For code outside the simulated machines. */
  sleep(ms: number): Promise<void> {
    return new Promise((resolve) =>
      this.after(ms, () => {
        resolve();
        this.settle();
      }),
    );
  }

  /** Stops time while the runtime's own threads do `work`. Results arrive in the order of the calls. */
  waitForNative<T>(work: Promise<T>): Promise<T> {
    work.catch(() => {}); // the returned promise reports it
    return new Promise((resolve, reject) =>
      this.#nativeWork.push(() => work.then(resolve, reject)),
    );
  }

  /** Runs events until `main` settles. Throws if none are left before that. */
  async run<T>(main: Promise<T>): Promise<T> {
    let isOver = false;
    const end = (): void => {
      isOver = true;
    };
    main.then(end, end);
    await nextIteration();
    while (!isOver) {
      if (!this.clock.runNextTask()) throw new Error("the simulation waits, but no event is left");
      const then = this.#afterPromises;
      if (then === undefined) continue;
      this.#afterPromises = undefined;
      await nextIteration();
      while (this.#nativeWork.length > 0) await this.#nativeWork.shift()?.().then(nextIteration);
      then();
    }
    return main;
  }
}
