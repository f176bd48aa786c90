// Elects the one server that grants tokens, and stores its ledger. Both use compare-and-swap on the
// store's head, so a deposed leader can write nothing.
//
//   follower -> (the head is released, or unchanged for a lease) leader -> (conflict) follower
//
// A leader counts its lease from before a write, and a follower from after it has read that write.
// Two leases therefore never overlap, and the servers' clocks need not agree.
import type { Timer } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { QuotaStore } from "#registry/store/quota/quota-store.ts";
import { SERVER_SKEW_MAX_MS } from "#registry/store/store.ts";
import { Ledger, type StoredLedger } from "./ledger.ts";

const LEASE_MS = 2_000;
/** Allows for clocks that run at different speeds. */
const TAKEOVER_MS = LEASE_MS * 1.05;
const RENEW_MS = 500;
const POLL_MS = 250;
/** Grants that arrive within this time share one write. */
const WRITE_GAP_MS = 20;
const SWEEP_MS = 5_000;

interface Head extends StoredLedger {
  /** The leader's URLs. Absent: it has released the lease. */
  readonly leader?: readonly string[] | undefined;
  readonly wallMs: number;
}

export interface LeadershipDeps extends RuntimeDeps {
  readonly store: QuotaStore;
  ownUrls(): readonly string[];
}

interface LeadershipEvents {
  /** Applies the current limits to the ledger. */
  configure(ledger: Ledger): void;
  /** Called after each poll or write. */
  onStep(): void;
}

export class Leadership {
  /** The URLs of another server that leads. */
  leaderUrls: readonly string[] | undefined;
  /** The error of the last poll or write. */
  failure: string | undefined;
  readonly #deps: LeadershipDeps & LeadershipEvents;
  #ledger: Ledger | undefined;
  #revision = -1;
  #revisionSeenAtMs = 0;
  #leaseEndMs = 0;
  #sweptAtMs = 0;
  #steppedAtMs = 0;
  #timer: Timer | undefined;
  #dueMs = 0;
  #running: Promise<void> | undefined;
  #isStopped = false;

  constructor(deps: LeadershipDeps & LeadershipEvents) {
    this.#deps = deps;
    this.#schedule(0);
  }

  /** Defined while this server may grant tokens. */
  get ledger(): Ledger | undefined {
    const hasLease = !this.#deps.store.isShared || this.#deps.clock.nowMs() < this.#leaseEndMs;
    return hasLease && !this.#isStopped ? this.#ledger : undefined;
  }

  /** Call after a change of the ledger. */
  writeSoon(): void {
    if (this.#running !== undefined || this.failure !== undefined || !this.ledger?.isDirty) return;
    const dueMs = this.#steppedAtMs + WRITE_GAP_MS;
    if (dueMs < this.#dueMs) this.#schedule(dueMs);
  }

  /** Releases the lease, so that another server takes over at once. Never rejects. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#timer?.cancel();
    await this.#running;
    if (this.#ledger !== undefined)
      await this.#write(this.#ledger).catch((cause) => this.#fail(cause));
  }

  #schedule(dueMs: number): void {
    const { timers, clock } = this.#deps;
    this.#timer?.cancel();
    this.#dueMs = dueMs;
    this.#timer = timers.after(Math.max(0, dueMs - clock.nowMs()), () => {
      this.#running = this.#step();
    });
  }

  async #step(): Promise<void> {
    this.#steppedAtMs = this.#deps.clock.nowMs();
    try {
      await (this.#ledger === undefined ? this.#follow() : this.#lead(this.#ledger));
      this.failure = undefined;
    } catch (cause) {
      this.#fail(cause);
    }
    this.#running = undefined;
    if (this.#isStopped) return;
    this.#schedule(this.#steppedAtMs + (this.#ledger === undefined ? POLL_MS : RENEW_MS));
    this.#deps.onStep();
    this.writeSoon();
  }

  #fail(cause: unknown): void {
    if (this.failure === undefined)
      this.#deps.log.warn("cannot store quotas; repair the store", { cause: messageOf(cause) });
    this.failure = messageOf(cause);
  }

  async #follow(): Promise<void> {
    const { store, clock, log } = this.#deps;
    const { text, revision } = await store.readHead();
    const head = text === undefined ? undefined : (JSON.parse(text) as Head);
    if (revision !== this.#revision) this.#revisionSeenAtMs = clock.nowMs();
    this.#revision = revision;
    const unchangedMs = clock.nowMs() - this.#revisionSeenAtMs;
    this.leaderUrls = store.isShared && unchangedMs < TAKEOVER_MS ? head?.leader : undefined;
    if (this.leaderUrls !== undefined) return;
    const ledger = new Ledger();
    const segments = await store.readSegments();
    const wallAgeMs =
      clock.wallMs() - (head?.wallMs ?? 0) - (store.isShared ? SERVER_SKEW_MAX_MS : 0);
    const stored = head ?? { limits: [], serial: Math.max(0, ...segments.keys()) + 1 };
    ledger.recover(stored, segments, Math.max(unchangedMs, wallAgeMs), clock.nowMs());
    this.#deps.configure(ledger);
    if (store.isShared && !(await this.#write(ledger))) return;
    this.#ledger = ledger;
    log.info("this server now leads the quotas");
  }

  async #lead(ledger: Ledger): Promise<void> {
    const { store, clock, log } = this.#deps;
    if (clock.nowMs() - this.#sweptAtMs >= SWEEP_MS) {
      this.#sweptAtMs = clock.nowMs();
      ledger.sweep(this.#sweptAtMs);
    }
    this.#deps.configure(ledger);
    if (!(store.isShared || ledger.isDirty) || (await this.#write(ledger))) return;
    this.#ledger = undefined;
    log.info("this server no longer leads the quotas");
  }

  /** False: another server has written the head. */
  async #write(ledger: Ledger): Promise<boolean> {
    const { store, clock, ownUrls } = this.#deps;
    const startMs = clock.nowMs();
    const { ledger: stored, put, remove, onStored } = ledger.prepareWrite(startMs);
    const head: Head = {
      ...stored,
      wallMs: clock.wallMs(),
      leader: this.#isStopped ? undefined : ownUrls(),
    };
    const revision = await store.write({
      expectRevision: this.#revision,
      head: JSON.stringify(head),
      put,
      remove,
    });
    if (revision === undefined) return false;
    this.#revision = revision;
    this.#revisionSeenAtMs = clock.nowMs();
    this.#leaseEndMs = startMs + LEASE_MS;
    onStored();
    return true;
  }
}
