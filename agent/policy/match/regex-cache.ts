// Compiles each regex of a snapshot once. A route is copied for each of its hosts and ports, and
// the copies share one program.

const PATTERNS_MAX = 8_192;

export class RegexCache<Program extends object> {
  readonly #compile: (pattern: string) => Program | undefined;
  /** Keyed by the pattern's owner, so that programs are freed with their snapshot. */
  readonly #byOwner = new WeakMap<object, Program | "unusable">();
  readonly #byPattern = new Map<string, WeakRef<Program>>();

  /** `compile` returns undefined for a pattern that `apply` would reject. */
  constructor(compile: (pattern: string) => Program | undefined) {
    this.#compile = compile;
  }

  /** `owner` is the part of the snapshot that holds the pattern. */
  of(owner: object, pattern: string): Program | "unusable" {
    const known = this.#byOwner.get(owner);
    if (known !== undefined) return known;
    const program = this.#byPattern.get(pattern)?.deref() ?? this.#compile(pattern);
    this.#byOwner.set(owner, program ?? "unusable");
    if (this.#byPattern.size >= PATTERNS_MAX) this.#byPattern.clear();
    if (program !== undefined) this.#byPattern.set(pattern, new WeakRef(program));
    return program ?? "unusable";
  }
}
