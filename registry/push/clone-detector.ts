// Which machine speaks for a host. A copied machine has the certificate, the key and the machine id of its original: nothing that it
// shows tells the two apart. What does: the original still answers on the session that it has.
//
//   hello --the host has no session--------------> it gets the seat
//         --the session that has it is silent----> it replaces that one: an agent restarted, or its network changed
//         --that session answers a ping----------> refused as a copy; its addresses are remembered
//         --it is a copy that was refused before-> refused without a question, and for SEAT_KEPT_MS after the original went away
//
// Of two machines that both answer, the one at the address that the store holds gets the seat: after a restart of this server the copy
// may be the first to call.
import type { SeenAt } from "../../agent/api/operator/operator-api.ts";
import type { Clock } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";

/** For how long nothing may come from a session while another machine wants its place: an agent that compiles is busy for a while. */
export const SILENCE_MAX_MS = 5_000;
/** The same where the gossip pool gets no answer from that machine either, or where the other connects from the same address: mostly
 *  that is the agent itself, which lost its connection. */
export const SILENCE_WHEN_LOST_MAX_MS = 2_000;
/** How long a host that went away keeps its place against copies: long enough to reboot. */
export const RESERVATION_MS = 600_000;
/** Sessions of one host that wait for a decision; one more is sent away. */
const CLAIMS_MAX = 4;
/** Copies of one host that are remembered: the latest. */
const COPIES_MAX = 4;

export interface Candidate {
  readonly host: string;
  /** Undefined: loopback. */
  readonly remoteAddress: string | undefined;
  /** Addresses that the machine says it has. */
  readonly ownAddresses?: readonly string[] | undefined;
}
export interface Holder extends Candidate {
  /** As SessionSocket.answers. */
  isAlive(silenceMaxMs: number): Promise<boolean>;
}
/** `busy`: too many wait already. */
export type Verdict = "seated" | "copy" | "busy";

export interface CloneDetectorDeps {
  readonly clock: Clock;
  readonly log: Log;
  holderOf(host: string): Holder | undefined;
  /** Where the store says that the host is. */
  addressOf(host: string): string | undefined;
  /** The gossip pool got no answer at the host's stored address. */
  isSilent?(host: string): boolean;
}

interface Refused extends SeenAt {
  /** Monotonic. */
  readonly lastMs: number;
  /** Its other addresses, without those that the original has too. It may call from any of them. */
  readonly alsoAt: readonly string[];
}
interface Copies {
  readonly copies: Map<string, Refused>;
  /** Since when nobody has the seat; monotonic. */
  vacantSinceMs: number | undefined;
}

export class CloneDetector {
  readonly #deps: CloneDetectorDeps;
  /** Hosts that have copies. */
  readonly #records = new Map<string, Copies>();
  readonly #claimQueues = new Map<string, { count: number; last: Promise<void> }>();

  constructor(deps: CloneDetectorDeps) {
    this.#deps = deps;
  }

  /** Calls `decide` once: now if nobody has to be asked. One claim of a host after the other. */
  claim(candidate: Candidate, decide: (verdict: Verdict) => void): void {
    const { host } = candidate;
    const queue = this.#claimQueues.get(host) ?? { count: 0, last: Promise.resolve() };
    // A known copy never keeps the host itself waiting.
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
    queue.last = queue.last.then(async () => {
      decide(await this.#probeAndDecide(candidate));
      if (--queue.count === 0) this.#claimQueues.delete(host);
    });
  }

  /** Its session ended, and no other took its place. */
  vacated(host: string): void {
    const record = this.#records.get(host);
    if (record !== undefined) record.vacantSinceMs = this.#deps.clock.nowMs();
  }

  /** The host is no member any more, or joined anew: nobody is a copy. */
  forget(host: string): void {
    this.#records.delete(host);
  }

  /** Machines that were refused of late, the latest last. */
  copiesOf(host: string): readonly SeenAt[] {
    const record = this.#records.get(host);
    if (record === undefined) return [];
    const overdueMs = this.#deps.clock.nowMs() - RESERVATION_MS;
    for (const [address, { lastMs }] of record.copies)
      if (lastMs < overdueMs) record.copies.delete(address);
    if (record.copies.size === 0) this.#records.delete(host);
    return [...record.copies.values()].map(({ address, sinceMs }) => ({ address, sinceMs }));
  }

  /** Whether a machine at this address is refused as a copy now. */
  isCopy({ host, remoteAddress }: Candidate): boolean {
    const record = this.#records.get(host);
    if (record === undefined || remoteAddress === undefined) return false;
    if (this.#isAtStoredAddress({ host, remoteAddress })) return false;
    const holder = this.#deps.holderOf(host);
    const nowMs = this.#deps.clock.nowMs();
    const isOfHolder = holder?.ownAddresses?.includes(remoteAddress) === true;
    // A running copy calls every 10 s. The addresses of one that is gone may pass to the original.
    const isThere = ({ address, alsoAt, lastMs }: Refused): boolean =>
      nowMs - lastMs <= RESERVATION_MS &&
      (address === remoteAddress || (alsoAt.includes(remoteAddress) && !isOfHolder));
    if (![...record.copies.values()].some(isThere)) return false;
    if (holder !== undefined) return holder.remoteAddress !== remoteAddress;
    const { vacantSinceMs } = record;
    return vacantSinceMs !== undefined && nowMs - vacantSinceMs < RESERVATION_MS;
  }

  /** The session that speaks for the host at this server. */
  holderOf(host: string): Candidate | undefined {
    return this.#deps.holderOf(host);
  }

  /** Where the host's session comes from, if not from where `who` does. */
  servesElsewhere(candidate: Candidate): string | undefined {
    const holder = this.#deps.holderOf(candidate.host);
    const isHere = holder === undefined || holder.remoteAddress === candidate.remoteAddress;
    if (!isHere) return holder.remoteAddress ?? "the config server's own machine";
    return this.isCopy(candidate)
      ? (this.#deps.addressOf(candidate.host) ?? "another machine")
      : undefined;
  }

  /** Where the host's session comes from, if it is alive. */
  async liveSession(host: string): Promise<{ readonly at: string | undefined } | undefined> {
    const holder = this.#deps.holderOf(host);
    const isAlive = holder !== undefined && (await holder.isAlive(SILENCE_WHEN_LOST_MAX_MS));
    return isAlive ? { at: holder.remoteAddress } : undefined;
  }

  /** The machine `first` has the seat, here or at another server. Undefined: it is away, and keeps its seat. */
  refuse(copy: Candidate, first: Omit<Candidate, "host"> | undefined): void {
    const { host, remoteAddress, ownAddresses = [] } = copy;
    if (remoteAddress === undefined) return;
    const { clock, log } = this.#deps;
    const record = this.#records.get(host) ?? { copies: new Map(), vacantSinceMs: undefined };
    this.#records.set(host, record);
    const before = record.copies.get(remoteAddress);
    if (before === undefined) {
      log.warn("another machine shows this host's certificate and is refused: is it a copy?", {
        host,
        servingAt: first?.remoteAddress,
        refusedAt: remoteAddress,
        next: "give it an identity of its own: `meshctl join` there, with a new token",
      });
    }
    record.copies.delete(remoteAddress);
    if (record.copies.size >= COPIES_MAX) {
      for (const oldest of record.copies.keys()) {
        record.copies.delete(oldest);
        break;
      }
    }
    const sinceMs = before?.sinceMs ?? clock.wallMs();
    const originals = first?.ownAddresses;
    const alsoAt = originals && ownAddresses.filter((one) => !originals.includes(one));
    const seen = { address: remoteAddress, sinceMs, lastMs: clock.nowMs() };
    record.copies.set(remoteAddress, { ...seen, alsoAt: alsoAt ?? before?.alsoAt ?? [] });
  }

  #decideWithoutProbe(candidate: Candidate): Verdict | undefined {
    const holder = this.#deps.holderOf(candidate.host);
    if (this.isCopy(candidate)) {
      this.refuse(candidate, holder);
      return "copy";
    }
    return holder === undefined ? "seated" : undefined;
  }

  async #probeAndDecide(candidate: Candidate): Promise<Verdict> {
    const now = this.#decideWithoutProbe(candidate);
    if (now !== undefined) return now;
    const holder = this.#deps.holderOf(candidate.host);
    if (holder === undefined) return "seated";
    const isLost =
      holder.remoteAddress === candidate.remoteAddress ||
      this.#deps.isSilent?.(candidate.host) === true;
    const silenceMaxMs = isLost ? SILENCE_WHEN_LOST_MAX_MS : SILENCE_MAX_MS;
    if (!(await holder.isAlive(silenceMaxMs))) return "seated";
    if (this.#isAtStoredAddress(candidate) && !this.#isAtStoredAddress(holder)) {
      this.refuse(holder, candidate);
      return "seated";
    }
    this.refuse(candidate, holder);
    return "copy";
  }

  #isAtStoredAddress({ host, remoteAddress }: Candidate): boolean {
    return remoteAddress !== undefined && this.#deps.addressOf(host) === remoteAddress;
  }
}
