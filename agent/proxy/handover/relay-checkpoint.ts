// Checkpoints each relay older than a second in the service manager's file descriptor store, so
// that the next process can continue it after a kill. A record is written only once, because the
// kernel counts the bytes that move afterwards (catchUp() in agent/contracts/mesh/relay-state.ts).

import type { Deadline } from "#agent/base/timer-wheel.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import type { MovableConnection } from "#agent/proxy/connection/open-connections.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";

/**
 * Stores copies of the relays' sockets. Returns a function that releases them, or undefined if they
 * were not stored. After `hasMoved` they stay until a relay's next owner has stored its own.
 */
export type StoreRelays = (
  relays: readonly MovedRelay[],
) => ((hasMoved: boolean) => void) | undefined;

const SWEEP_MS = 1_000;
/** A restored relay is old enough already. */
const SWEEP_SOON_MS = 100;
const AGE_MIN_MS = 1_000;
/** One message passes at most 253 descriptors, and a relay has up to two. */
export const BATCH_RELAYS_MAX = 126;

interface Batch {
  readonly members: Map<MovableConnection, MovedRelay>;
  readonly size: number;
  /** True once a member has left this thread. */
  hasMoved: boolean;
  release(hasMoved: boolean): void;
}

export class RelayCheckpointer {
  readonly #context: ThreadContext;
  readonly #storeRelays: StoreRelays;
  readonly #sweep: Deadline;
  readonly #batches = new Set<Batch>();
  /** The batch of each relay, or undefined for a relay that cannot be checkpointed. */
  readonly #known = new Map<MovableConnection, Batch | undefined>();
  #isStopped = false;

  constructor(context: ThreadContext, storeRelays: StoreRelays) {
    this.#context = context;
    this.#storeRelays = storeRelays;
    this.#sweep = context.deadline(() => this.#run());
  }

  opened(isRestored: boolean): void {
    const dueMs = this.#context.recentMs + (isRestored ? SWEEP_SOON_MS : SWEEP_MS);
    if (dueMs < this.#sweep.atMs && !this.#isStopped) this.#sweep.set(dueMs);
  }

  ended(relay: MovableConnection): void {
    const batch = this.#known.get(relay);
    this.#known.delete(relay);
    if (batch === undefined) return;
    batch.members.delete(relay);
    batch.hasMoved ||= relay.hasMoved;
    if (batch.members.size === 0) this.#release(batch);
    else this.opened(false);
  }

  /** Called when this process is about to exit. A batch is still released with its last relay. */
  stop(): void {
    this.#isStopped = true;
    this.#sweep.cancel();
  }

  #run(): void {
    const fresh = this.#findFresh();
    // Repack sparse and small batches. A batch also holds the sockets of its closed relays, and the
    // manager accepts a limited number of batches.
    const isStale = ({ members, size }: Batch): boolean =>
      members.size <= 0.75 * size || (fresh.length > 0 && size < BATCH_RELAYS_MAX / 2);
    const stale = [...this.#batches].filter(isStale);
    const all = [...fresh, ...stale.flatMap(({ members }) => [...members])];
    for (let at = 0; at < all.length; at += BATCH_RELAYS_MAX)
      if (!this.#store(new Map(all.slice(at, at + BATCH_RELAYS_MAX)))) break;
    for (const batch of stale) if (batch.members.size === 0) this.#release(batch);
  }

  #findFresh(): (readonly [MovableConnection, MovedRelay])[] {
    const fresh: (readonly [MovableConnection, MovedRelay])[] = [];
    for (const { movable: relay } of this.#context.open.all()) {
      if (relay === undefined || this.#known.has(relay)) continue;
      const record = relay.ageMs < AGE_MIN_MS ? "later" : relay.describeKept();
      if (record === "later") this.opened(false);
      else if (record === "never") this.#known.set(relay, undefined);
      else fresh.push([relay, record]);
    }
    return fresh;
  }

  #store(members: Batch["members"]): boolean {
    const release = this.#storeRelays([...members.values()]);
    if (release === undefined) {
      this.opened(false);
      return false;
    }
    const batch = { members, size: members.size, hasMoved: false, release };
    this.#batches.add(batch);
    for (const relay of members.keys()) {
      const before = this.#known.get(relay);
      if (before === undefined) relay.markKept();
      else before.members.delete(relay);
      this.#known.set(relay, batch);
    }
    return true;
  }

  #release(batch: Batch): void {
    this.#batches.delete(batch);
    batch.release(batch.hasMoved);
  }
}
