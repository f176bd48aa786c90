// A map keyed by host names and wildcards. A lookup tries the exact name first, then the longest
// matching wildcard.

export class HostTable<T> {
  readonly #byHost = new Map<string, T>();
  /** Length of the longest wildcard, which bounds the lookups for a long name. */
  #longest = 0;
  /** Some wildcard is `*-x` or `*x`, so that a suffix may begin anywhere. */
  #isPartial = false;

  /** `host` must be in lower case: a name, `*.x`, `*-x`, `*x` or `*`. */
  set(host: string, value: T): void {
    this.#byHost.set(host, value);
    if (!host.startsWith("*")) return;
    this.#longest = Math.max(this.#longest, host.length);
    this.#isPartial ||= host.length > 1 && host[1] !== ".";
  }

  /** Exact lookup of a name or wildcard. */
  get(host: string): T | undefined {
    return this.#byHost.get(host);
  }

  /**
   * Tries the matching values from most to least specific, and returns the first defined result of
   * `pick`.
   */
  find<R>(name: string, pick: (value: T) => R | undefined): R | undefined {
    const own = this.#byHost.get(name);
    const found = own === undefined ? undefined : pick(own);
    if (found !== undefined || this.#longest === 0) return found;
    // `*` matches at least one character.
    const first = Math.max(1, name.length - this.#longest + 1);
    for (let at = this.#next(name, first); at > 0; at = this.#next(name, at + 1)) {
      const above = this.#byHost.get(`*${name.slice(at)}`);
      const picked = above === undefined ? undefined : pick(above);
      if (picked !== undefined) return picked;
    }
    const rest = this.#byHost.get("*");
    return rest === undefined ? undefined : pick(rest);
  }

  /** Returns the start of the next suffix, or -1 if there is none. */
  #next(name: string, from: number): number {
    if (!this.#isPartial) return name.indexOf(".", from);
    return from < name.length ? from : -1;
  }
}
