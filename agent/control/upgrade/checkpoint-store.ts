// Holds this process's descriptors of the checkpoint batches in systemd's file descriptor store
// (docs/design/upgrade.md). A checkpoint stays valid wherever its relay continues, so a batch is
// discarded only when its relays have ended or have a newer one.
//
//   stored --its relays end or are repacked--> discarded
//      \--one has moved--> retained --RETAIN_MS--> discarded
import type { Timers } from "#agent/base/clock.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import type { Notifier } from "#agent/os/process/sd-notify.ts";
import type { FdPassing } from "#agent/os/tcp/fd-passing.ts";

export interface CheckpointStoreDeps {
  readonly timers: Timers;
  /** Undefined without a service manager. */
  readonly notifier: Pick<Notifier, "notify"> | undefined;
  fdPassing(): FdPassing;
  /** The live data threads. A dead thread's batches are discarded with its sockets. */
  threads(): readonly object[];
}

/**
 * A relay's next owner stores its own checkpoint within a second. If it stalls instead, the watchdog
 * (WatchdogSec) kills it before this time is over.
 */
export const RETAIN_MS = 10_000;
/** A peer can move its relays at will, and the store's 4,096 places also hold the listeners. */
const OWN_BATCHES_MAX = 1_024;

export class CheckpointStore {
  readonly #deps: CheckpointStoreDeps;
  readonly #byThread = new WeakMap<object, Set<number>>();
  /** The batches of parked relays, and the retained ones. */
  readonly #own = new Set<number>();

  constructor(deps: CheckpointStoreDeps) {
    this.#deps = deps;
  }

  get all(): readonly number[] {
    const ofThreads = this.#deps.threads().flatMap((thread) => [...this.#of(thread)]);
    return [...this.#own, ...ofThreads];
  }

  /** See ParkedRelaysDeps.checkpoint(). */
  store(relays: readonly MovedRelay[]): (() => void) | undefined {
    const { notifier, fdPassing } = this.#deps;
    if (notifier === undefined || this.#own.size >= OWN_BATCHES_MAX) return undefined;
    const fd = fdPassing().store(fdPassing().checkpoint(relays), notifier);
    if (fd === undefined) return undefined;
    this.#own.add(fd);
    return () => this.retain(fd);
  }

  onStored(thread: object, fd: number): void {
    this.#byThread.set(thread, this.#of(thread).add(fd));
  }

  onReleased(thread: object, fd: number, isRetained: boolean): void {
    this.#of(thread).delete(fd);
    if (isRetained) this.retain(fd);
    else this.#discard(fd);
  }

  /** Discards the batch after RETAIN_MS. */
  retain(fd: number): void {
    if (this.#own.add(fd).size > OWN_BATCHES_MAX) this.#discard(fd);
    else this.#deps.timers.after(RETAIN_MS, () => this.#discard(fd));
  }

  #discard(fd: number): void {
    this.#own.delete(fd);
    this.#deps.fdPassing().discard(fd);
  }

  #of(thread: object): Set<number> {
    return this.#byThread.get(thread) ?? new Set();
  }
}
