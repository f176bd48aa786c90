// Looks values up by host: first those of the name itself, then those of the longest wildcard that holds for it.

export class HostTable<T> {
  readonly #byHost = new Map<string, T>();
  /** Characters of the longest wildcard, so that a long name costs no more lookups than that. */
  #longest = 0;
  /** Some wildcard is `*-x` or `*x`, so that a suffix may begin anywhere. */
  #isPartial = false;

  /** `host`: lower case; a name, `*.x`, `*-x`, `*x` or `*`. */
  set(host: string, value: T): void {
    this.#byHost.set(host, value);
    if (!host.startsWith("*")) return;
    this.#longest = Math.max(this.#longest, host.length);
    this.#isPartial ||= host.length > 1 && host[1] !== ".";
  }

  /** Of the name or wildcard itself. */
  get(host: string): T | undefined {
    return this.#byHost.get(host);
  }

  /** The first that `take` makes something of. */
  find<R>(name: string, pick: (value: T) => R | undefined): R | undefined {
    const own = this.#byHost.get(name);
    const found = own === undefined ? undefined : pick(own);
    if (found !== undefined || this.#longest === 0) return found;
    // `*` stands for one character at least.
    const first = Math.max(1, name.length - this.#longest + 1);
    for (let at = this.#next(name, first); at > 0; at = this.#next(name, at + 1)) {
      const above = this.#byHost.get(`*${name.slice(at)}`);
      const picked = above === undefined ? undefined : pick(above);
      if (picked !== undefined) return picked;
    }
    const rest = this.#byHost.get("*");
    return rest === undefined ? undefined : pick(rest);
  }

  /** Where the next suffix begins; -1: there is none. */
  #next(name: string, from: number): number {
    if (!this.#isPartial) return name.indexOf(".", from);
    return from < name.length ? from : -1;
  }
}
