// A window budget in memory of its own, for tests that wire one thread by hand.
import { SharedWindowBudget, WINDOW_BUDGET_LIMITS } from "#agent/base/net/window-budget.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { hashOfText } from "#agent/policy/packed-table.ts";

const SLOTS = { first: 0, count: 1_024 };

export class TestWindowBudget extends SharedWindowBudget {
  readonly #slots: SharedSlots;

  constructor(limits: { bytesMax?: number; peerBytesMax?: number } = {}) {
    const slots = new SharedSlots(new ArrayBuffer(4 * SLOTS.count));
    super({ ...WINDOW_BUDGET_LIMITS, ...limits, slots: SLOTS }, { slots, hash: hashOfText });
    this.#slots = slots;
  }

  get backlog(): number {
    return this.#slots.read(SLOTS.first + 1);
  }

  /** The bytes that all peers hold. */
  get used(): number {
    return this.#slots.read(SLOTS.first);
  }
}
