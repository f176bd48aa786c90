// Parks the relays that no data thread owns during an upgrade or restart. A relay whose peer will
// reconnect waits for the thread that accepts the new connection. Other relays go to a thread at
// once. An exiting process passes all of them to the next.
//
//   holding --serve()--> serving --hold()--> holding --passOn()--> passing on
import { assert } from "#agent/base/assert.ts";
import type { Timer } from "#agent/base/clock.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import type { Slots } from "#agent/base/slots.ts";
import { PeerWaits, type PeerWaitsDeps } from "#agent/contracts/mesh/peer-waits.ts";
import {
  bytesIn,
  claimKey,
  claimKeyOf,
  type LinkClaim,
  type LinkHolder,
  type MovedRelay,
} from "#agent/contracts/mesh/relay-state.ts";
import { userTimeoutMsOf } from "#agent/contracts/mesh/user-timeout.ts";

export interface ParkedRelaysDeps extends PeerWaitsDeps {
  readonly slots: Pick<Slots, "add">;
  /** Gives the relay to a thread. Returns false if none is serving. */
  adopt(relay: MovedRelay): boolean;
  /** Has all threads park that relay. `done` follows their add(), unless the result is cancelled. */
  release(claim: LinkClaim, done: (holder: LinkHolder) => void): Timer;
  /** Resets the relay's sockets. `reason` is a label of ironmesh_connections_lost_total. */
  drop(relay: MovedRelay, reason: string): void;
  /** True from the start of a shutdown, although this process may still serve. */
  isStopping(): boolean;
  /** Stores checkpoints in case of a kill. Returns a function that releases them, or undefined. */
  checkpoint(relays: readonly MovedRelay[]): (() => void) | undefined;
}

/** Sends relays to the next process, and closes our descriptors of those that were sent. */
export type PassOn = (relays: readonly MovedRelay[]) => "sent" | "full" | "failed";
/** Returns false if the requesting thread has exited. */
type ClaimReply = (found: MovedRelay | LinkHolder) => boolean;

/**
 * Limit on the buffered bytes of all parked relays. Beyond it, relays of the host with the most
 * bytes are dropped. That host's small relays are still accepted, up to twice the limit.
 */
export const PARKED_BYTES_MAX = 256 << 20;
const FEW_BYTES = 131_072;
/**
 * A resume request may arrive before its relay, which another thread or the old process is still
 * parking.
 */
const CLAIM_MS = 2_000;
/** Paces the dials of a peer whose stream may be in an old process. */
const REDIAL_MS = 100;
const RETRY_MS = 20;
/** Most relays leave sooner, and their last owner's checkpoint is retained for longer. */
const CHECKPOINT_MS = 1_000;
/** Limits of one batch. */
const RELAYS_MAX = 126;
const BYTES_MAX = 16 << 20;

interface Parked {
  readonly relay: MovedRelay;
  readonly key: string | undefined;
  limit?: Timer;
  /** The batch with its checkpoint, and the number of its relays that are still parked. */
  batch?: { size: number; release(): void };
}

export class ParkedRelays {
  readonly waits: PeerWaits;
  readonly #deps: ParkedRelaysDeps;
  /** Grouped by client host. */
  readonly #all: FairSet<Parked>;
  readonly #byKey = new Map<string, Parked>();
  readonly #claims = new Map<string, { readonly reply: ClaimReply; readonly waits: Timer[] }>();
  readonly #bytesOf = new Map<string, number>();
  #bytes = 0;
  #state: "holding" | "serving" | PassOn = "holding";
  #retry: Timer | undefined;
  #checkpointDue: Timer | undefined;

  constructor({ relaysMax }: { readonly relaysMax: number }, deps: ParkedRelaysDeps) {
    this.#deps = deps;
    this.waits = new PeerWaits(deps);
    this.#all = new FairSet(relaysMax);
  }

  get size(): number {
    return this.#all.size;
  }

  add(relay: MovedRelay): void {
    const key = claimKeyOf(relay);
    if (this.#state === "serving" && this.#give(relay, key)) return;
    if ((key !== undefined && this.#byKey.has(key)) || !this.#makeRoomForBytes(relay)) {
      this.#deps.drop(relay, "overflow");
      return;
    }
    const admission = this.#all.admit(callerOf(relay), () => true);
    if (typeof admission === "object") this.#drop(admission.evict, "overflow");
    const parked: Parked = { relay, key };
    this.#startWait(parked);
    this.#all.add(callerOf(relay), parked);
    if (key !== undefined) this.#byKey.set(key, parked);
    this.#count(relay, 1);
    if (key === undefined || this.#state !== "serving") this.#flushAfter(0);
    this.#checkpointDue ??= this.#deps.timers.after(CHECKPOINT_MS, () => this.checkpoint());
  }

  /** Stores a checkpoint of each relay that has none. */
  checkpoint(): void {
    this.#checkpointDue?.cancel();
    this.#checkpointDue = undefined;
    if (typeof this.#state === "function") return; // the manager ignores a replaced process
    for (const members of batchesOf([...this.#all.all()].filter(({ batch }) => !batch))) {
      const release = this.#deps.checkpoint(members.map(({ relay }) => relay));
      if (release === undefined) return;
      const batch = { size: members.length, release };
      for (const parked of members) parked.batch = batch;
    }
  }

  /** No relay can resume while this agent starts or stops, so that time counts as an outage. */
  #startWait(parked: Parked): void {
    const { end } = parked.relay.down;
    const wait = {
      address: end.peerAddress,
      isAnnounced: end.is === "socket" || end.isAnnounced,
      outlastsOutage: parked.key === undefined ? undefined : () => true,
    };
    const onTimeout = (): void => this.#drop(parked, "timeout");
    parked.limit?.cancel();
    parked.limit =
      this.#state === "holding"
        ? this.#deps.timers.after(userTimeoutMsOf({}), onTimeout)
        : this.waits.start(wait, onTimeout);
  }

  #makeRoomForBytes(relay: MovedRelay): boolean {
    const bytes = bytesIn(relay);
    const own = (this.#bytesOf.get(callerOf(relay)) ?? 0) + bytes;
    while (bytes > 0 && this.#bytes + bytes > PARKED_BYTES_MAX) {
      const loser = this.#largestOfHostAbove(own);
      if (loser === undefined)
        return bytes <= FEW_BYTES && this.#bytes + bytes <= 2 * PARKED_BYTES_MAX;
      this.#drop(loser, "overflow");
    }
    return true;
  }

  /**
   * The largest relay of the host with the most bytes. Undefined if no host has more than `bytes`.
   */
  #largestOfHostAbove(bytes: number): Parked | undefined {
    let [host, most] = ["", bytes];
    for (const [one, parkedBytes] of this.#bytesOf)
      if (parkedBytes > most) [host, most] = [one, parkedBytes];
    let largest: Parked | undefined;
    for (const parked of most > bytes ? this.#all.of(host) : [])
      if (largest === undefined || bytesIn(parked.relay) > bytesIn(largest.relay)) largest = parked;
    return largest;
  }

  #count(relay: MovedRelay, sign: 1 | -1): void {
    const [host, bytes] = [callerOf(relay), sign * bytesIn(relay)];
    const parkedBytes = (this.#bytesOf.get(host) ?? 0) + bytes;
    if (parkedBytes === 0) this.#bytesOf.delete(host);
    else this.#bytesOf.set(host, parkedBytes);
    this.#bytes += bytes;
    for (const slot of relay.slots ?? []) this.#deps.slots.add(slot, sign);
  }

  /** `reply` is called within CLAIM_MS. A wrong id and a wrong identity look the same. */
  claim(claim: LinkClaim, reply: ClaimReply): void {
    const key = claimKey(claim.id ?? claim.lostSession ?? "", claim.peer);
    const fail = (holder: LinkHolder): void => void this.#takeClaim(key)?.(holder);
    fail("unreachable");
    const waits = [this.#deps.timers.after(CLAIM_MS, () => fail("unreachable"))];
    // Only the process that stays can tell that a stream is unknown. The store may have it.
    const isLeaving = (): boolean => this.#state !== "serving" || this.#deps.isStopping();
    const replyOrRedirect: ClaimReply = (found) =>
      reply(
        typeof found === "string" && claim.id !== undefined && isLeaving() ? "other_thread" : found,
      );
    this.#claims.set(key, { reply: replyOrRedirect, waits });
    if (this.#state !== "serving") return;
    const parked = this.#byKey.get(key);
    if (parked !== undefined) {
      if (this.#give(parked.relay, key)) this.#remove(parked);
      return;
    }
    const search = this.#deps.release(claim, (holder) => {
      // Unless its session is lost, the relay may be about to read the peer's `pause` or FIN.
      if (holder === "other_thread" || (holder === "none" && claim.lostSession !== undefined))
        fail(holder);
      else if (claim.lostSession !== undefined)
        waits.push(this.#deps.timers.after(REDIAL_MS, () => fail(holder), 0));
    });
    waits.push(search);
  }

  serve(): void {
    assert(typeof this.#state !== "function", "a process that passes relays on never serves again");
    this.#setState("serving");
    this.flush();
  }

  hold(): void {
    this.#setState("holding");
  }

  passOn(to: PassOn): void {
    this.#setState(to);
    this.flush();
  }

  /** Unless it serves, this fails the pending claims. Their peers retry, and reach the next process. */
  #setState(state: "holding" | "serving" | PassOn): void {
    this.#state = state;
    for (const parked of this.#all.all()) this.#startWait(parked);
    if (state === "serving") return;
    for (const key of [...this.#claims.keys()]) this.#takeClaim(key)?.("unreachable");
  }

  /** Passes on every relay that can move now. */
  flush(): void {
    this.#retry?.cancel();
    this.#retry = undefined;
    const state = this.#state;
    if (state === "holding") return;
    if (state !== "serving") this.#send(state);
    else
      for (const parked of this.#all.all()) {
        if (this.#give(parked.relay, parked.key)) this.#remove(parked);
        else if (parked.key === undefined) this.#flushAfter(RETRY_MS);
      }
  }

  #flushAfter(ms: number): void {
    this.#retry ??= this.#deps.timers.after(ms, () => this.flush());
  }

  #send(to: PassOn): void {
    for (const batch of batchesOf(this.#all.all())) {
      const outcome = to(batch.map(({ relay }) => relay));
      if (outcome === "full") {
        this.#flushAfter(RETRY_MS);
        return;
      }
      for (const parked of batch)
        if (outcome === "sent") this.#remove(parked);
        else this.#drop(parked, "handover_failed");
    }
  }

  #give(relay: MovedRelay, key: string | undefined): boolean {
    if (key === undefined) return this.#deps.adopt(relay);
    if (this.#takeClaim(key)?.(relay) !== true) return false;
    this.waits.onProgress(callerOf(relay));
    return true;
  }

  #takeClaim(key: string): ClaimReply | undefined {
    const claim = this.#claims.get(key);
    this.#claims.delete(key);
    for (const wait of claim?.waits ?? []) wait.cancel();
    return claim?.reply;
  }

  #drop(parked: Parked, reason: string): void {
    this.#remove(parked);
    this.#deps.drop(parked.relay, reason);
  }

  #remove(parked: Parked): void {
    const wasParked = this.#all.delete(callerOf(parked.relay), parked);
    assert(wasParked, "a parked relay goes to exactly one owner");
    parked.limit?.cancel();
    if (parked.key !== undefined) this.#byKey.delete(parked.key);
    this.#count(parked.relay, -1);
    if (parked.batch !== undefined && --parked.batch.size === 0) parked.batch.release();
  }
}

const callerOf = ({ down }: MovedRelay): string => down.end.peerAddress;

function* batchesOf(all: Iterable<Parked>): Iterable<readonly Parked[]> {
  let batch: Parked[] = [];
  let bytes = 0;
  for (const parked of all) {
    batch.push(parked);
    bytes += bytesIn(parked.relay);
    if (batch.length < RELAYS_MAX && bytes < BYTES_MAX) continue;
    yield batch;
    batch = [];
    bytes = 0;
  }
  if (batch.length > 0) yield batch;
}
