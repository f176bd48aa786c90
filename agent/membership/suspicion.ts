// The suspicion timeout: the more members accuse a suspect independently, the less time it has to
// refute (Lifeguard, Dadgar, Phillips, Currey 2017, 3.2: local health aware suspicion).

/** Number of additional accusers that reduce the timeout to its minimum. */
export const CONFIRMATIONS_WANTED = 3;
/** Ratio of the maximum timeout to the minimum. */
const MAX_FACTOR = 4;

export class Suspicion {
  readonly sinceMs: number;
  readonly #minMs: number;
  readonly #wanted: number;
  readonly #accusers = new Set<string>();

  /** `wanted` is the number of possible confirmations. A pool of three allows only one. */
  constructor(
    config: { readonly minMs: number; readonly wanted: number },
    accuser: string,
    sinceMs: number,
  ) {
    this.#minMs = config.minMs;
    this.#wanted = config.wanted;
    this.sinceMs = sinceMs;
    this.#accusers.add(accuser);
  }

  /** Returns true for a new accuser, whose claim should be gossiped on. */
  confirm(accuser: string): boolean {
    if (this.#accusers.has(accuser) || this.#accusers.size > this.#wanted) return false;
    this.#accusers.add(accuser);
    return true;
  }

  /** The time at which the suspect is declared dead. */
  get dueMs(): number {
    const confirmations = this.#accusers.size - 1;
    if (confirmations >= this.#wanted) return this.sinceMs + this.#minMs;
    const maxMs = this.#minMs * MAX_FACTOR;
    const share = Math.log(confirmations + 1) / Math.log(this.#wanted + 1);
    return this.sinceMs + Math.max(this.#minMs, maxMs - share * (maxMs - this.#minMs));
  }
}
