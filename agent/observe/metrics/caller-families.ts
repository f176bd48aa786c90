// Caches the metric families of one endpoint by source workload. Workloads with one identity share
// their endpoints, but each needs its own family.
import type { Party, Traffic } from "./request-metrics.ts";

export class CallerFamilies<F extends { readonly traffic: Traffic }> {
  /** Fast path: most endpoints have a single source workload. */
  #newest: F | undefined;
  /** Weak, because each snapshot creates new Party objects. */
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
