// The queue of claims to piggyback on gossip messages, with only the newest claim per member. Each
// is retransmitted a number of times that is logarithmic in the pool size (SWIM 4.1), least
// transmitted first, and then dropped.
import { type Claim, overrides } from "./claim.ts";
import { claimBytes } from "./codec.ts";

/** Transmissions = this * ceil(log10(members + 1)), like memberlist's RetransmitMult. */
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

  /** Replaces an older claim about the same member, so the member count bounds the queue. */
  add(claim: Claim): void {
    const before = this.#waiting.get(claim.name);
    if (before !== undefined && overrides(before.claim, claim)) return;
    this.#waiting.set(claim.name, { claim, transmits: 0 });
  }

  forget(name: string): void {
    this.#waiting.delete(name);
  }

  /**
   * Takes the claims that fit into `bytesMax`. Skips the member `except`, whose claim the packet
   * already has.
   */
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

  /**
   * Sorted by transmission count, then by arrival. The counts are small, so this is a counting
   * sort.
   */
  #leastTransmitted(): readonly Waiting[] {
    const byTransmits: Waiting[][] = [];
    for (const waiting of this.#waiting.values()) {
      const same = byTransmits[waiting.transmits];
      if (same === undefined) byTransmits[waiting.transmits] = [waiting];
      else same.push(waiting);
    }
    return byTransmits.flat(); // flat() skips holes
  }
}
