// A value that is loaded at its first use, usually by a dynamic import. Hosts that do not use a
// feature then spend no memory or startup time on its code.

export class Lazy<T> {
  readonly #load: () => Promise<T>;
  #loading: Promise<T> | undefined;
  #value: T | undefined;
  isLoaded = false;

  constructor(load: () => Promise<T>) {
    this.#load = load;
  }

  /** Undefined until the load has finished. Reading it starts no load. */
  get value(): T | undefined {
    return this.#value;
  }

  /** The result of an earlier `load()`. Undefined before the first. Reading it starts no load. */
  get started(): Promise<T> | undefined {
    return this.#loading;
  }

  /** Starts the load at the first call. Every call returns the same promise, also after a failure. */
  load(): Promise<T> {
    this.#loading ??= this.#load().then((value) => {
      this.#value = value;
      this.isLoaded = true;
      return value;
    });
    return this.#loading;
  }
}
