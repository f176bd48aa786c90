// Hands relays over between processes, on the main thread (docs/design/upgrade.md). In an upgrade they pass through
// a mailbox socket that the successor inherits. In a restart they wait in systemd's file descriptor
// store.
import { assert } from "#agent/base/assert.ts";
import { type Clock, SLACK_MS, type Timer, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Slots } from "#agent/base/slots.ts";
import {
  type LinkClaim,
  type LinkHolder,
  type MovedRelay,
  withoutBytes,
} from "#agent/contracts/mesh/relay-state.ts";
import type {
  HandoverFromThread,
  HandoverToThread,
} from "#agent/control/supervisor/handover-messages.ts";
import type { NamedDescriptor, Notifier } from "#agent/os/process/sd-notify.ts";
import { FdPassing, RELAY_BATCH_FORMAT, STORED_RELAYS_NAME } from "#agent/os/tcp/fd-passing.ts";
import { CheckpointStore } from "./checkpoint-store.ts";
import { ParkedRelays } from "./parked-relays.ts";

export interface HandoverThread {
  readonly handle: { send(message: HandoverToThread): void };
  readonly descriptors: { readonly epoll: number } | undefined;
  readonly serving: { readonly version: number };
  readonly stage: string;
  readonly isDrained: boolean;
}

export interface RelayMovesDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  readonly log: Log;
  readonly slots: Slots;
  /** Undefined without a service manager. */
  readonly notifier: Pick<Notifier, "notify"> | undefined;
  threads(): readonly HandoverThread[];
  /** They may have outlived the predecessor. */
  hasOldProcesses(): boolean;
  isStopping(): boolean;
}

/**
 * The name encodes the format. A successor that does not support it closes the mailbox, and the
 * relays stay with the old process.
 */
const MAILBOX = `mailbox.${RELAY_BATCH_FORMAT}`;
/** A stored batch of the old process whose mailbox precedes it. */
const OLD_BATCH = `batch.${RELAY_BATCH_FORMAT}`;
export const holdsRelays = ({ name }: NamedDescriptor): boolean =>
  name === MAILBOX || name === OLD_BATCH || name === STORED_RELAYS_NAME;

/**
 * In a restart, how long peers may take to pause. A stalled stream needs 1.5 s before it reads
 * again.
 */
export const MOVE_LIMIT_MS = 5_000;
const CUT_MS = 500;
const POLL_MS = 5;
/** A predecessor with thousands of relays keeps the mailbox full, and the main thread has other work. */
const READ_MS_MAX = 20;
const POLL_QUIET_MS = 300;
/** After this long without a batch, the predecessor has sent all that it could. */
const QUIET_MS = 3_000;

export class RelayMoves {
  readonly #deps: RelayMovesDeps;
  readonly #parked: ParkedRelays;
  readonly #checkpoints: CheckpointStore;
  readonly #ready = new WeakSet<HandoverThread>();
  readonly #lost = new Map<string, number>();
  /** The handlers of `link_released`, by request id. */
  readonly #releases = new Map<number, (holder: LinkHolder) => void>();
  #releaseId = 0;
  #lazyFdPassing: FdPassing | undefined;
  /** The mailbox of each old process, the youngest first, with the stored batches that it has sent. */
  readonly #inboxes = new Map<number, number[]>();
  #outbox: ReturnType<FdPassing["openMailbox"]>;
  readonly #poll: PeriodicTask;
  #receivedAtMs = 0;
  #nextThread = 0;
  #hasServed = false;
  /** `inherited`: the upgrade may still fail, so the inboxes belong to the predecessor. */
  #inboxState: "inherited" | "reading" | "shut_down" = "inherited";

  /** `kept` lists the inherited descriptors for which holdsRelays() is true. */
  constructor(
    { relaysMax, kept }: { readonly relaysMax: number; readonly kept: readonly NamedDescriptor[] },
    deps: RelayMovesDeps,
  ) {
    this.#deps = deps;
    this.#poll = new PeriodicTask({}, deps, () => this.#pollInboxes());
    this.#checkpoints = new CheckpointStore({ ...deps, fdPassing: () => this.#fdPassing });
    this.#parked = new ParkedRelays(
      { relaysMax },
      {
        timers: deps.timers,
        slots: deps.slots,
        clock: deps.clock,
        probe: (address) => this.#nextServing()?.handle.send({ type: "probe_peer", address }),
        adopt: (relay) => this.#adopt(relay),
        release: (claim, done) => this.#release(claim, done),
        isStopping: deps.isStopping,
        checkpoint: (relays) => this.#checkpoints.store(relays),
        drop: (relay, reason) => {
          this.#fdPassing.reset(relay);
          this.#countLost(reason, 1);
          this.#nextServing()?.handle.send({ type: "dropped", relay: withoutBytes(relay) });
        },
      },
    );
    for (const { name, fd } of kept)
      if (name === MAILBOX) this.#inboxes.set(fd, []);
      else if (name === OLD_BATCH) [...this.#inboxes.values()].at(-1)?.push(fd);
    const stored = kept.filter(({ name }) => name === STORED_RELAYS_NAME).map(({ fd }) => fd);
    this.#recover(stored);
    this.#parked.checkpoint();
    // An exact record is wrong once its relay continues, and a crash loop must not fill the store.
    for (const fd of stored) this.#fdPassing.discard(fd);
  }

  #recover(batches: readonly number[]): void {
    if (batches.length === 0) return;
    const { relays, lost } = this.#fdPassing.recover(batches);
    if (relays.length + lost === 0) return;
    this.#deps.log.info("took over TCP connections of the previous process", {
      connections: relays.length,
    });
    for (const relay of relays) this.#parked.add(relay);
    if (lost > 0) this.#countLost("bytes_lost", lost);
  }

  get #fdPassing(): FdPassing {
    this.#lazyFdPassing ??= new FdPassing();
    return this.#lazyFdPassing;
  }

  get isEmpty(): boolean {
    return this.#parked.size === 0;
  }

  /** Call when the threads serve a snapshot. */
  serve(): void {
    if (this.#hasServed) return;
    this.#hasServed = true;
    this.#parked.serve();
  }

  /** Call when this process has become the host's agent. Its predecessor then starts sending. */
  succeed(): void {
    if (this.#inboxState === "inherited") this.#inboxState = "reading";
    this.#receivedAtMs = this.#deps.clock.nowMs();
    this.#pollInboxes();
  }

  onMessage(thread: HandoverThread, message: HandoverFromThread): void {
    if (message.type === "parked") this.#parked.add(message.relay);
    else if (message.type === "batch_stored") this.#checkpoints.onStored(thread, message.fd);
    else if (message.type === "batch_released")
      // The manager ignores a replaced process, so the batch that repacks this one is not stored.
      this.#checkpoints.onReleased(
        thread,
        message.fd,
        message.hasMoved || this.#outbox !== undefined,
      );
    else if (message.type === "only_movable") this.#ready.add(thread);
    else if (message.type === "peer_probed")
      this.#parked.waits.onProbed(message.address, message.result);
    else if (message.type === "link_released")
      this.#releases.get(message.requestId)?.(message.holder);
    else {
      this.#readInboxes();
      this.#parked.claim(message.claim, (found) => {
        if (!this.#deps.threads().includes(thread)) return false;
        if (typeof found !== "string") this.#holdFor(thread, found);
        thread.handle.send({ type: "claimed", requestId: message.requestId, found });
        return true;
      });
    }
  }

  #release(claim: LinkClaim, done: (holder: LinkHolder) => void): Timer {
    const requestId = ++this.#releaseId;
    const threads = this.#deps.threads().filter(({ serving }) => serving.version >= 0);
    let repliesLeft = threads.length;
    this.#releases.set(requestId, (holder) => {
      if (holder !== "none") done(holder);
      else if (--repliesLeft === 0)
        done(this.#inboxes.size > 0 || this.#deps.hasOldProcesses() ? "unreachable" : "none");
    });
    for (const { handle } of threads) handle.send({ type: "release_link", requestId, claim });
    return { cancel: () => void this.#releases.delete(requestId) };
  }

  #nextServing(): HandoverThread | undefined {
    const serving = this.#deps
      .threads()
      .filter(({ stage, serving }) => stage === "serving" && serving.version >= 0);
    return serving[this.#nextThread++ % serving.length];
  }

  #adopt(relay: MovedRelay): boolean {
    const thread = this.#nextServing();
    if (thread === undefined) return false;
    this.#holdFor(thread, relay);
    thread.handle.send({ type: "adopt", relay });
    return true;
  }

  #holdFor({ descriptors }: HandoverThread, relay: MovedRelay): void {
    if (descriptors !== undefined) this.#fdPassing.holdIn(descriptors.epoll, relay);
  }

  /** Batches the counts into at most one report per second. */
  #countLost(reason: string, count: number): void {
    if (this.#lost.size === 0) this.#deps.timers.after(1_000, () => this.#reportLost());
    // An old process may have no thread left for the report, or exit before it.
    if (this.#outbox !== undefined && !this.#lost.has(reason))
      this.#deps.log.error("failed to hand over TCP connections: they were reset", { reason });
    this.#lost.set(reason, (this.#lost.get(reason) ?? 0) + count);
  }

  #reportLost(): void {
    for (const [reason, count] of this.#lost)
      this.#deps.threads()[0]?.handle.send({ type: "lost", reason, count });
    this.#lost.clear();
  }

  // ---- from old processes

  #pollInboxes(): void {
    this.#readInboxes();
    if (this.#inboxes.size === 0) return;
    if (this.#areInboxesQuiet) this.#poll.schedule(POLL_QUIET_MS + SLACK_MS, SLACK_MS);
    else this.#poll.schedule(POLL_MS);
  }

  get #areInboxesQuiet(): boolean {
    return this.#inboxes.size === 0 || this.#deps.clock.nowMs() - this.#receivedAtMs > QUIET_MS;
  }

  #readInboxes(withinMs = READ_MS_MAX): void {
    if (this.#inboxState === "inherited") return;
    const untilMs = this.#deps.clock.nowMs() + withinMs;
    for (const [inbox, batches] of this.#inboxes) this.#read(inbox, batches, untilMs);
  }

  #read(inbox: number, batches: number[], untilMs: number): void {
    const { clock } = this.#deps;
    while (clock.nowMs() < untilMs) {
      const message = this.#fdPassing.receive(inbox);
      if (message === "closed") this.#onInboxClosed(inbox, batches);
      if (typeof message === "string") return;
      this.#receivedAtMs = clock.nowMs();
      if (Array.isArray(message)) for (const relay of message) this.#parked.add(relay);
      else batches.push(...message.batches);
    }
  }

  /**
   * If the old process was killed, its batches have the relays that it had not sent. A younger old
   * process may have some of them, so they are then only discarded, which resets the others.
   */
  #onInboxClosed(inbox: number, batches: readonly number[]): void {
    assert(this.#inboxState !== "inherited", "only the host's agent takes an old process's relays");
    const [youngest] = this.#inboxes.keys();
    this.#fdPassing.close(inbox);
    this.#inboxes.delete(inbox);
    if (this.#inboxState === "shut_down") return; // it may be alive, and the next process reads the store
    if (inbox === youngest) this.#recover(batches);
    for (const fd of batches) this.#checkpoints.retain(fd);
  }

  #shutDownInboxes(): void {
    if (this.#inboxState === "inherited") return;
    this.#inboxState = "shut_down";
    this.#poll.stop();
    for (const inbox of this.#inboxes.keys()) this.#fdPassing.refuseMore(inbox);
    this.#readInboxes(Number.POSITIVE_INFINITY);
  }

  // ---- to the next process

  /**
   * Opens the mailbox for a successor that is about to start, and returns it with those of the old
   * processes. Call settleMailbox() afterwards.
   */
  openMailbox(): readonly NamedDescriptor[] {
    this.#outbox = this.#fdPassing.openMailbox();
    if (this.#outbox === undefined) return [];
    return [[this.#outbox.reader, []] as const, ...this.#inboxes].flatMap(([inbox, batches]) => [
      { name: MAILBOX, fd: inbox },
      ...batches.map((fd) => ({ name: OLD_BATCH, fd })),
    ]);
  }

  /** `isInUse` is true if the successor serves. */
  settleMailbox(isInUse: boolean): void {
    if (this.#outbox === undefined) return;
    this.#fdPassing.close(this.#outbox.reader);
    if (isInUse) {
      // This precedes MAINPID, after which systemd no longer restarts the agent if we are killed.
      this.#fdPassing.sendBatches(this.#outbox.writer, this.#checkpoints.all);
      return;
    }
    this.#fdPassing.close(this.#outbox.writer);
    this.#outbox = undefined;
  }

  /**
   * For an upgrade. `drain` starts draining the threads. Resolves when they have drained, and the
   * successor has every relay and has had time to store its checkpoint.
   */
  async handOver(drain: () => Promise<void>): Promise<void> {
    const writer = this.#outbox?.writer;
    this.#hasServed = true;
    this.#parked.passOn((relays) => {
      const outcome = writer === undefined ? "failed" : this.#fdPassing.send(writer, relays);
      if (outcome === "sent") for (const relay of relays) this.#fdPassing.release(relay);
      const isUnread = writer !== undefined && !this.#fdPassing.hasReader(writer);
      return outcome === "failed" && isUnread ? "full" : outcome; // see #stopWithoutReader()
    });
    const drained = drain();
    if (writer === undefined) {
      this.#broadcast({ type: "stop_moving" });
      this.#shutDownInboxes();
      this.#deps.log.warn(
        "the new agent cannot take over TCP connections: they stay with this process",
      );
    } else {
      // The successor reads the inboxes now.
      for (const fd of [...this.#inboxes].flat(2)) this.#fdPassing.close(fd);
      this.#inboxes.clear();
      this.#broadcast({ type: "move_out", limitMs: undefined });
      void this.#stopWithoutReader(writer);
    }
    await drained;
    await this.#until(() => this.isEmpty && this.#checkpoints.all.length === 0, POLL_QUIET_MS);
  }

  /**
   * If the successor has died, this process exits before it resets a parked relay, and the next one
   * finds the checkpoint.
   */
  async #stopWithoutReader(writer: number): Promise<void> {
    await this.#until(() => !this.#fdPassing.hasReader(writer), POLL_QUIET_MS);
    this.#broadcast({ type: "stop_moving" });
    await this.#wait(QUIET_MS);
    this.#parked.passOn(() => "failed");
  }

  /** After handOver(): resolves when no relay waits to be sent. */
  untilPassedOn(): Promise<void> {
    return this.#until(() => this.isEmpty);
  }

  /**
   * For a restart. Relays continue until all other connections have ended, so that their pause is
   * short. `drain` is as in handOver().
   */
  async store(drain: () => Promise<unknown>, notifier: Pick<Notifier, "notify">): Promise<void> {
    this.#hasServed = true;
    this.#parked.hold();
    this.#receivedAtMs = this.#deps.clock.nowMs(); // old processes now send their last relays
    const drained = drain();
    const isReady = (thread: HandoverThread): boolean =>
      thread.isDrained || this.#ready.has(thread);
    await Promise.race([this.#until(() => this.#deps.threads().every(isReady)), drained]);
    await this.#until(() => this.#areInboxesQuiet); // the predecessor is stopping too
    this.#broadcast({ type: "move_out", limitMs: MOVE_LIMIT_MS });
    // Peers are waiting from now on, so a slow reader of the last bytes must not delay the restart.
    await Promise.race([drained, this.#wait(MOVE_LIMIT_MS + CUT_MS)]);
    this.#shutDownInboxes();
    const connections = this.#parked.size;
    this.#parked.passOn((relays) => {
      const stored = this.#fdPassing.store(relays, notifier);
      if (stored === undefined) {
        this.#deps.log.error("failed to store TCP connections", { connections: relays.length });
        return "failed";
      }
      for (const relay of relays) this.#fdPassing.release(relay);
      this.#fdPassing.close(stored);
      return "sent";
    });
    if (connections > 0)
      this.#deps.log.info("stored TCP connections for the next process", { connections });
  }

  #broadcast(message: HandoverToThread): void {
    for (const { handle } of this.#deps.threads()) handle.send(message);
  }

  async #until(holds: () => boolean, everyMs = POLL_MS): Promise<void> {
    while (!holds()) await this.#wait(everyMs);
  }

  #wait(ms: number): Promise<void> {
    return new Promise((resolve) => this.#deps.timers.after(ms, resolve, 0));
  }
}
