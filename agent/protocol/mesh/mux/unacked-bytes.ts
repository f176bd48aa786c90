// The last bytes that a stream has sent in a lost session. They count against the budget until they
// are sent again, or until the peer reports that it has them.
import { assert } from "#agent/base/assert.ts";
import { concat, NO_BYTES } from "#agent/base/bytes.ts";
import type { WindowBudget } from "#agent/base/net/window-budget.ts";

export class UnackedBytes {
  bytes: Uint8Array = NO_BYTES;
  readonly #peer: string;
  readonly #budget: WindowBudget;
  #chargedBytes = 0;

  constructor(peer: string, budget: WindowBudget) {
    this.#peer = peer;
    this.#budget = budget;
  }

  prepend(earlier: Uint8Array): void {
    this.#replace(this.bytes.length === 0 ? earlier : concat([earlier, this.bytes]));
  }

  /** The memory is freed only at 0. */
  keepLast(count: number): void {
    assert(
      count >= 0 && count <= this.bytes.length,
      "a stream still has each byte that its peer lacks",
    );
    if (count === 0) this.#replace(NO_BYTES);
    else this.bytes = this.bytes.subarray(this.bytes.length - count);
  }

  #replace(bytes: Uint8Array): void {
    this.#budget.release(this.#peer, this.#chargedBytes);
    this.#budget.charge(this.#peer, bytes.length);
    this.#chargedBytes = bytes.length;
    this.bytes = bytes;
  }
}
