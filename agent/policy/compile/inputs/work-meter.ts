// Counts the work of the server's dry compile, and aborts it at a limit (ADR 102). Short resources
// can multiply: hosts times ports times routes. Agents compile without a meter.
import type { Exported } from "#agent/policy/match/exported.ts";

/** Compiling this much of a rule's JSON takes about as long as one cluster or endpoint. */
const CHARS_PER_UNIT = 100;

/** One comparison of a name with a wildcard, or of labels with a selector, in units. */
export const COMPARISON_WORK = 0.02;

/** Thrown through the compiler, which has no side effects. The meter's owner catches it. */
export class WorkExceeded extends Error {}

/**
 * A unit is one cluster, endpoint or short route, and takes 10 to 20 µs. A step is one host's
 * compile, during which the event loop is blocked.
 */
export class WorkMeter {
  readonly #unitsMax: number;
  readonly #stepUnitsMax: number;
  readonly #sizes = new WeakMap<object, number>();
  #spent = 0;
  #spentBeforeStep = 0;
  #largestStep = 0;

  constructor(unitsMax: number, stepUnitsMax: number) {
    this.#unitsMax = unitsMax;
    this.#stepUnitsMax = stepUnitsMax;
  }

  get spent(): number {
    return this.#spent;
  }

  get largestStep(): number {
    return this.#largestStep;
  }

  beginStep(): void {
    this.#spentBeforeStep = this.#spent;
  }

  /** Call it before the work. Throws WorkExceeded. */
  spend(units: number): void {
    this.#spent += units;
    this.#largestStep = Math.max(this.#largestStep, this.#spent - this.#spentBeforeStep);
    if (this.#spent > this.#unitsMax || this.#largestStep > this.#stepUnitsMax)
      throw new WorkExceeded();
  }

  /** The units for compiling this part of a resource once. */
  sizeOf(spec: object): number {
    return this.#sizes.getOrInsertComputed(
      spec,
      () => JSON.stringify(spec).length / CHARS_PER_UNIT,
    );
  }

  /** Spends one pass over the `exportTo` of each rule. */
  spendOnExports(rules: readonly Exported[]): void {
    for (const { spec } of rules) this.spend((spec.exportTo?.length || 1) * COMPARISON_WORK);
  }

  /** Spends sizeOf(spec). */
  spendOn(spec: object | undefined): void {
    if (spec !== undefined) this.spend(this.sizeOf(spec));
  }
}
