// The metric families of one endpoint, by caller. Workloads with one identity share their endpoints, and each needs a family of its own.
import type { Party, Traffic } from "./request-metrics.ts";

export class CallerFamilies<F extends { readonly traffic: Traffic }> {
  /** Most endpoints have one caller, which then costs no lookup. */
  #newest: F | undefined;
  /** Weak, because each snapshot makes new parties. */
  #older: WeakMap<Party, F> | undefined;

  get(caller: Party): F | undefined {
    return this.#newest?.traffic.source === caller ? this.#newest : this.#older?.get(caller);
  }

  /** Returns `family`. */
  add(family: F): F {
    if (this.#newest !== undefined) {
      this.#older ??= new WeakMap();
      this.#older.set(this.#newest.traffic.source, this.#newest);
    }
    this.#newest = family;
    return family;
  }
}
