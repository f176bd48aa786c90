// Decides which machine represents a host, and rejects its clones (copies). A clone has the
// original's certificate, key and machine id, so nothing that it presents distinguishes them. The
// only evidence is that the original still responds on its existing session.
//
//   hello --the host has no session------------> it becomes active
//         --the active session is silent-------> it replaces that one: the agent restarted, or its network changed
//         --the active session responds--------> rejected as a clone; its addresses are recorded
//         --it was rejected as a clone before--> rejected without a ping, until RESERVATION_MS after the original disconnects
//
// If both machines respond, the one at the stored address wins, because the clone may connect first
// after a server restart.
import type { SeenAt } from "#agent/api/messages/session-status.ts";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { Serial } from "#agent/base/serial.ts";

/**
 * How long a session may be silent before another machine replaces it. An agent that is compiling
 * is busy for a while.
 */
export const SILENCE_MAX_MS = 5_000;
/**
 * The shorter limit if gossip also gets no reply from that machine, or the new session has the same
 * address. That is usually the same agent after a lost connection.
 */
export const SILENCE_WHEN_LOST_MAX_MS = 2_000;
/** How long a disconnected host is protected against its clones: long enough to reboot. */
export const RESERVATION_MS = 600_000;
/** A running agent may be without a session for this long, as after each certificate's end. */
export const RECONNECT_MAX_MS = 20_000;
/** Limit on one host's sessions that wait for a verdict. Further ones are rejected. */
const CLAIMS_MAX = 4;
/** Limit on the recorded clones of one host. The latest are retained. */
const COPIES_MAX = 4;

export interface Candidate {
  readonly host: string;
  /** Undefined: loopback. */
  readonly remoteAddress: string | undefined;
  /** The addresses that the machine reports as its own; see ADDRESSES_HEADER. */
  readonly ownAddresses?: readonly string[] | undefined;
  /** See PROCESS_HEADER. */
  readonly processId?: string | undefined;
}
export interface Holder extends Candidate {
  /** See SessionSocket.isAlive. */
  isAlive(silenceMaxMs: number): Promise<boolean>;
}
/** `busy`: too many sessions are already waiting. */
export type Verdict = "active" | "clone" | "busy";

export interface CloneDetectorDeps {
  readonly clock: Clock;
  readonly log: Log;
  holderOf(host: string): Holder | undefined;
  /** The host's stored address. */
  addressOf(host: string): string | undefined;
  /** Whether gossip probes to the host's stored address get no reply. */
  isSilent?(host: string): boolean;
}

interface Refused extends SeenAt {
  /** Monotonic. */
  readonly lastMs: number;
  /**
   * Its other addresses, except those shared with the original. It may connect from any of them.
   */
  readonly alsoAt: readonly string[];
  /** The original connects from the same address, as behind NAT. The address then proves nothing. */
  readonly isShared: boolean;
}
interface Copies {
  readonly copies: Map<string, Refused>;
  /** Since when the host has had no active session; monotonic. */
  vacantSinceMs: number | undefined;
}

export class CloneDetector {
  readonly #deps: CloneDetectorDeps;
  /** Only hosts that have clones. */
  readonly #records = new Map<string, Copies>();
  /** Each host's last session that ended. `atMs` is monotonic. */
  readonly #ended = new Map<string, Candidate & { readonly atMs: number }>();
  readonly #claimQueues = new Map<string, { count: number; serial: Serial }>();

  constructor(deps: CloneDetectorDeps) {
    this.#deps = deps;
  }

  /**
   * Calls `decide` once, synchronously if no ping is needed. One host's claims are decided in
   * order.
   */
  claim(candidate: Candidate, decide: (verdict: Verdict) => void): void {
    const { host } = candidate;
    const queue = this.#claimQueues.get(host) ?? { count: 0, serial: new Serial() };
    // A known clone never makes the real host wait.
    if (queue.count === 0 || this.isCopy(candidate)) {
      const now = this.#decideWithoutProbe(candidate);
      if (now !== undefined) {
        decide(now);
        return;
      }
    }
    if (queue.count >= CLAIMS_MAX) {
      decide("busy");
      return;
    }
    this.#claimQueues.set(host, queue);
    queue.count++;
    queue.serial.enqueue(async () => {
      decide(await this.#probeAndDecide(candidate));
      if (--queue.count === 0) this.#claimQueues.delete(host);
    });
  }

  /** Records that the host's session ended and was not replaced. */
  vacated({ host, remoteAddress }: Candidate): void {
    const atMs = this.#deps.clock.nowMs();
    this.#ended.set(host, { host, remoteAddress, atMs });
    const record = this.#records.get(host);
    if (record !== undefined) record.vacantSinceMs = atMs;
  }

  /** Forgets a host's clones, after it was removed or has rejoined. */
  forget(host: string): void {
    this.#ended.delete(host);
    this.#records.delete(host);
  }

  /** The recently rejected clones, latest last. */
  copiesOf(host: string): readonly SeenAt[] {
    const record = this.#records.get(host);
    if (record === undefined) return [];
    const overdueMs = this.#deps.clock.nowMs() - RESERVATION_MS;
    for (const [address, { lastMs }] of record.copies)
      if (lastMs < overdueMs) record.copies.delete(address);
    if (record.copies.size === 0) this.#records.delete(host);
    return [...record.copies.values()].map(({ address, sinceMs }) => ({ address, sinceMs }));
  }

  /** Whether a machine at this address is currently rejected as a clone. */
  isCopy({ host, remoteAddress }: Candidate): boolean {
    const record = this.#records.get(host);
    if (record === undefined || remoteAddress === undefined) return false;
    if (this.#isAtStoredAddress({ host, remoteAddress })) return false;
    const holder = this.#deps.holderOf(host);
    const nowMs = this.#deps.clock.nowMs();
    const isOfHolder = holder?.ownAddresses?.includes(remoteAddress) === true;
    // A running clone connects every 10 s. The addresses of one that is gone may pass to the
    // original.
    const isThere = ({ address, alsoAt, lastMs, isShared }: Refused): boolean =>
      nowMs - lastMs <= RESERVATION_MS &&
      ((address === remoteAddress && !isShared) || (alsoAt.includes(remoteAddress) && !isOfHolder));
    if (![...record.copies.values()].some(isThere)) return false;
    if (holder !== undefined) return holder.remoteAddress !== remoteAddress;
    const { vacantSinceMs } = record;
    return vacantSinceMs !== undefined && nowMs - vacantSinceMs < RESERVATION_MS;
  }

  /** The host's active session on this server. */
  holderOf(host: string): Candidate | undefined {
    return this.#deps.holderOf(host);
  }

  /** Like holderOf(), or else the session that ended within RECONNECT_MAX_MS. */
  recentHolderOf(host: string): Candidate | undefined {
    const last = this.#ended.get(host);
    const isRecent = last !== undefined && this.#deps.clock.nowMs() - last.atMs < RECONNECT_MAX_MS;
    return this.#deps.holderOf(host) ?? (isRecent ? last : undefined);
  }

  /** The address of the host's session, if it differs from the candidate's. */
  servesElsewhere(candidate: Candidate): string | undefined {
    const holder = this.#deps.holderOf(candidate.host);
    const isHere = holder === undefined || holder.remoteAddress === candidate.remoteAddress;
    if (!isHere) return holder.remoteAddress ?? "the config server's own machine";
    return this.isCopy(candidate)
      ? (this.#deps.addressOf(candidate.host) ?? "another machine")
      : undefined;
  }

  /**
   * The address of the host's session. Undefined: there is none, or it does not respond to a ping.
   */
  async liveSession(host: string): Promise<{ readonly at: string | undefined } | undefined> {
    const holder = this.#deps.holderOf(host);
    const isAlive = holder !== undefined && (await holder.isAlive(SILENCE_WHEN_LOST_MAX_MS));
    return isAlive ? { at: holder.remoteAddress } : undefined;
  }

  /**
   * Records a clone. `first` is the active machine, here or on another server; undefined if it is
   * disconnected but still protected.
   */
  refuse(copy: Candidate, first: Omit<Candidate, "host"> | undefined): void {
    const { host, remoteAddress, ownAddresses = [] } = copy;
    if (remoteAddress === undefined) return;
    const { clock, log } = this.#deps;
    const record = this.#records.getOrInsertComputed(host, () => ({
      copies: new BoundedMap(COPIES_MAX),
      vacantSinceMs: undefined,
    }));
    const before = record.copies.get(remoteAddress);
    if (before === undefined) {
      log.warn("rejected a suspected clone: another machine presents this host's certificate", {
        host,
        servingAt: first?.remoteAddress,
        refusedAt: remoteAddress,
        hint: "give it an identity of its own: `meshctl join` there, with a new token",
      });
    }
    const sinceMs = before?.sinceMs ?? clock.wallMs();
    const originals = first?.ownAddresses;
    const alsoAt = originals && ownAddresses.filter((one) => !originals.includes(one));
    const seen = { address: remoteAddress, sinceMs, lastMs: clock.nowMs() };
    const isShared = first?.remoteAddress === remoteAddress;
    record.copies.set(remoteAddress, { ...seen, isShared, alsoAt: alsoAt ?? before?.alsoAt ?? [] });
  }

  #decideWithoutProbe(candidate: Candidate): Verdict | undefined {
    const holder = this.#deps.holderOf(candidate.host);
    if (this.isCopy(candidate)) {
      this.refuse(candidate, holder);
      return "clone";
    }
    return holder === undefined ? "active" : undefined;
  }

  async #probeAndDecide(candidate: Candidate): Promise<Verdict> {
    const now = this.#decideWithoutProbe(candidate);
    if (now !== undefined) return now;
    const holder = this.#deps.holderOf(candidate.host);
    if (holder === undefined) return "active";
    const isLost =
      holder.remoteAddress === candidate.remoteAddress ||
      this.#deps.isSilent?.(candidate.host) === true;
    const silenceMaxMs = isLost ? SILENCE_WHEN_LOST_MAX_MS : SILENCE_MAX_MS;
    if (!(await holder.isAlive(silenceMaxMs))) return "active";
    if (this.#isAtStoredAddress(candidate) && !this.#isAtStoredAddress(holder)) {
      this.refuse(holder, candidate);
      return "active";
    }
    this.refuse(candidate, holder);
    return "clone";
  }

  #isAtStoredAddress({ host, remoteAddress }: Candidate): boolean {
    return remoteAddress !== undefined && this.#deps.addressOf(host) === remoteAddress;
  }
}
