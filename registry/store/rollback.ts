// Detects a store that was restored from a backup. Rule: a store that is older than a position it
// once held accepts no write until an operator starts a new epoch. Otherwise its version would
// soon overtake that of the agents, which would then silently lose every newer policy.
// The evidence is the server's own memory, its state directory, or an agent's receipt.
import { Sealer } from "./seal.ts";
import { type Position, StoreUnavailable } from "./store.ts";

export const isBefore = (a: Position, b: Position): boolean =>
  a.epoch < b.epoch || (a.epoch === b.epoch && a.version < b.version);

export const laterOf = (a: Position, b: Position): Position => (isBefore(a, b) ? b : a);

/** The store holds an older state than it did before. */
export class StoreRolledBack extends StoreUnavailable {
  /** `found` states what the store holds now, and `causes` the possible reasons. */
  constructor(found: string, { version, epoch }: Position, causes: string) {
    super(
      `${found}, but the mesh has reached version ${version} of epoch ${epoch}: ${causes}`,
      "restore the newest data; or, to continue with the data that is there, start one server once with --new-epoch, then repeat the lost changes and host removals",
    );
  }
}

const RECEIPT = "receipt";

/**
 * A receipt is a sealed position that a server sends with each version. Agents return it in their
 * hello. A hostile host therefore cannot stop the servers by claiming a higher version.
 */
export class Receipts {
  readonly #sealer: Sealer;
  #last: readonly [Position, string] | undefined;

  /** `key`: the store's seal key. */
  constructor(key: Uint8Array) {
    this.#sealer = new Sealer(key);
  }

  issue(position: Position): string {
    if (this.#last?.[0] !== position)
      this.#last = [position, this.#sealer.seal(RECEIPT, `${position.epoch}.${position.version}`)];
    return this.#last[1];
  }

  /** Undefined: no server of this mesh issued the receipt. */
  open(receipt: string): Position | undefined {
    const [epoch, version] = this.#sealer.open(RECEIPT, receipt)?.split(".").map(Number) ?? [];
    return epoch === undefined || version === undefined ? undefined : { epoch, version };
  }
}
