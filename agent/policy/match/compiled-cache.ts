// Shares one compiled value, such as a regex program, between equal parts of the configuration.
// A route is copied for each of its hosts and ports, and again for each snapshot.

/** Holds its values weakly, so they are freed with the last snapshot that uses them. */
export class CompiledCache<Compiled extends object> {
  readonly #bySource = new Map<string, WeakRef<Compiled>>();
  readonly #collected = new FinalizationRegistry<[string, number]>(([source, bytes]) => {
    this.#sizeBytes -= bytes;
    if (this.get(source) === undefined) this.#bySource.delete(source);
  });
  #sizeBytes = 0;

  /** The sum that add() was given for the values that are not yet collected. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  get(source: string): Compiled | undefined {
    return this.#bySource.get(source)?.deref();
  }

  /** Returns `compiled`. */
  add(source: string, compiled: Compiled, bytes = 0): Compiled {
    this.#sizeBytes += bytes;
    this.#bySource.set(source, new WeakRef(compiled));
    this.#collected.register(compiled, [source, bytes]);
    return compiled;
  }
}
