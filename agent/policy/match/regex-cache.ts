// Compiles each regex of a snapshot once, when the first request reaches it.
import { CompiledCache } from "./compiled-cache.ts";

export class RegexCache<Program extends object> {
  readonly #compile: (pattern: string) => Program | undefined;
  /** Keyed by the pattern's owner, so that programs are freed with their snapshot. */
  readonly #byOwner = new WeakMap<object, Program | "unusable">();
  readonly #byPattern = new CompiledCache<Program>();

  /** `compile` returns undefined for a pattern that `apply` would reject. */
  constructor(compile: (pattern: string) => Program | undefined) {
    this.#compile = compile;
  }

  /** `owner` is the part of the snapshot that holds the pattern. */
  of(owner: object, pattern: string): Program | "unusable" {
    const known = this.#byOwner.get(owner);
    if (known !== undefined) return known;
    const program = this.#byPattern.get(pattern) ?? this.#add(pattern);
    this.#byOwner.set(owner, program);
    return program;
  }

  #add(pattern: string): Program | "unusable" {
    const program = this.#compile(pattern);
    return program === undefined ? "unusable" : this.#byPattern.add(pattern, program);
  }
}
