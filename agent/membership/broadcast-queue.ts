// Claims that still have to travel, one a member: the newest stands. Each rides on a number of messages that grows with the
// logarithm of the pool (SWIM 4.1), those that travelled least first, and is then forgotten here.
import { type Claim, overrides } from "./claim.ts";
import { claimBytes } from "./codec.ts";

/** Rides = this * ceil(log10(members + 1)), as memberlist's RetransmitMult. */
const RETRANSMIT_FACTOR = 4;

interface Waiting {
  readonly claim: Claim;
  transmits: number;
}

export class BroadcastQueue {
  readonly #waiting = new Map<string, Waiting>();

  get size(): number {
    return this.#waiting.size;
  }

  /** An older claim about the same member is forgotten; members bound the queue. */
  add(claim: Claim): void {
    const before = this.#waiting.get(claim.name);
    if (before !== undefined && overrides(before.claim, claim)) return;
    this.#waiting.set(claim.name, { claim, transmits: 0 });
  }

  forget(name: string): void {
    this.#waiting.delete(name);
  }

  /** Claims that fit into `bytesMax`, without those of `except` (which the letter has already). */
  take(bytesMax: number, members: number, except?: string): Claim[] {
    if (this.#waiting.size === 0) return [];
    const transmitsMax = RETRANSMIT_FACTOR * Math.ceil(Math.log10(members + 1));
    const claims: Claim[] = [];
    let left = bytesMax;
    for (const waiting of this.#leastTransmitted()) {
      const bytes = claimBytes(waiting.claim);
      if (bytes > left || waiting.claim.name === except) continue;
      left -= bytes;
      claims.push(waiting.claim);
      waiting.transmits++;
      if (waiting.transmits >= transmitsMax) this.#waiting.delete(waiting.claim.name);
    }
    return claims;
  }

  /** In the order of their rides; among equals, of their coming. Rides are few, so this is a sort by counting. */
  #leastTransmitted(): readonly Waiting[] {
    const byTransmits: Waiting[][] = [];
    for (const waiting of this.#waiting.values()) {
      const same = byTransmits[waiting.transmits];
      if (same === undefined) byTransmits[waiting.transmits] = [waiting];
      else same.push(waiting);
    }
    return byTransmits.flat(); // which passes over holes
  }
}
