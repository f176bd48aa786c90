// Everybody the server named, and what this member knows of each: what is said (status, incarnation), and what it saw itself.
import type { Random } from "../base/clock.ts";
import type { Status } from "./claim.ts";
import { isMemberName, MEMBERS_MAX } from "./codec.ts";
import { placeOf } from "./place.ts";
import type { WallReading } from "./pool-clock.ts";
import type { MemberAddress } from "./roster.ts";
import type { Suspicion } from "./suspicion.ts";

export interface MemberView extends MemberAddress {
  /** `unheard`: nothing is known of it. */
  readonly status: Status | "unheard";
  readonly incarnation: number;
  readonly sinceMs: number;
  /** As this member saw it: no traffic should go there. */
  readonly isDown: boolean;
  /** It said so itself: it ends, or its clock is wrong. */
  readonly isLeaving: boolean;
  readonly rttMs: number | undefined;
  /** Its wall clock against the pool's; undefined: it never said. */
  readonly clockAheadMs: number | undefined;
}

/** So many others must have asked it in vain; where the pool has only one other, that one. */
const MISSED_BY = 2;

export class Member {
  readonly name: string;
  /** In the ring of neighbours. */
  readonly place: number;
  address: string;
  port: number;
  /** Undefined: nothing was heard of it yet, good or bad. */
  known: { status: Status; incarnation: number; sinceMs: number } | undefined;
  suspicion: Suspicion | undefined;
  /** When it last answered a question of ours. */
  heardMs = Number.NEGATIVE_INFINITY;
  /** When somebody else last said that it answered him. */
  relayedMs = Number.NEGATIVE_INFINITY;
  /** Others that asked it for us in vain. */
  readonly #missedBy = new Set<string>();
  #missedByMin = MISSED_BY;
  /** When it was last asked in its turn. */
  probedMs = Number.NEGATIVE_INFINITY;
  rttMs: number | undefined;
  /** It failed to answer us for as long as a look takes, by datagram and by stream. */
  isUnreachable = false;
  /** It said so itself, in an answer to us. */
  isLeaving = false;
  /** A look is under way since. */
  lookSinceMs: number | undefined;
  /** What its clock said last. */
  wall: WallReading | undefined;

  constructor({ name, address, port }: MemberAddress) {
    this.name = name;
    this.place = placeOf(name);
    this.address = address;
    this.port = port;
  }

  get wasHeard(): boolean {
    return this.heardMs > Number.NEGATIVE_INFINITY;
  }

  /** Gossip alone lowers nobody: what counts is that it does not answer us. A member that never answered us may be behind a firewall.
   *  It must be called dead as well, and several others, which we asked ourselves, must miss it too: one of them may lie. */
  get isDown(): boolean {
    return this.isLeaving || this.isSilent;
  }

  get isSilent(): boolean {
    const isGivenUp = this.known?.status === "dead" || this.known?.status === "left";
    return (
      this.isUnreachable &&
      (this.wasHeard || (isGivenUp && this.#missedBy.size >= this.#missedByMin))
    );
  }

  /** So many others are asked to look for us. */
  askedBy(thirds: number): void {
    this.#missedByMin = Math.max(1, Math.min(MISSED_BY, thirds));
  }

  /** What one of them told. */
  noteThird(third: string, hasAnswer: boolean): void {
    if (hasAnswer) this.#missedBy.clear();
    else if (this.#missedBy.size < MISSED_BY) this.#missedBy.add(third);
  }

  /** `poolMs`: as PoolClock has it. */
  view(poolMs: number): MemberView {
    const { name, address, port, known, isDown, isLeaving, rttMs, wall } = this;
    return {
      name,
      address,
      port,
      status: known?.status ?? "unheard",
      incarnation: known?.incarnation ?? 0,
      sinceMs: known?.sinceMs ?? 0,
      isDown,
      isLeaving,
      rttMs,
      clockAheadMs: wall === undefined ? undefined : wall.wallMs - wall.atMs - poolMs,
    };
  }

  moveTo({ address, port }: MemberAddress): void {
    if (address === this.address && port === this.port) return;
    this.address = address;
    this.port = port;
    this.heardMs = Number.NEGATIVE_INFINITY;
    this.rttMs = undefined;
    this.isUnreachable = false;
    this.isLeaving = false;
    this.#missedBy.clear();
  }
}

export class MemberTable {
  readonly self: string;
  readonly #members = new Map<string, Member>();
  readonly #random: Random;
  /** In the order they are probed; shuffled anew after each round (SWIM 4.3: bounds the time to first detection). */
  #ring: Member[] = [];
  #ringAt = 0;
  /** Rounds of probes that ended. */
  round = 0;

  constructor(self: string, random: Random) {
    this.self = self;
    this.#random = random;
  }

  /** Without this member itself. */
  get size(): number {
    return this.#members.size;
  }

  get(name: string): Member | undefined {
    return this.#members.get(name);
  }

  all(): Iterable<Member> {
    return this.#members.values();
  }

  /** Takes the server's list; returns who is no member any more. Names that are none, and those beyond MEMBERS_MAX, are left out. */
  replace(list: readonly MemberAddress[]): Member[] {
    const named = new Set<string>([this.self]);
    for (const one of list) {
      if (named.has(one.name) || !isMemberName(one.name) || named.size > MEMBERS_MAX) continue;
      named.add(one.name);
      const member = this.#members.get(one.name);
      if (member === undefined) this.#members.set(one.name, new Member(one));
      else member.moveTo(one);
    }
    const gone = [...this.#members.values()].filter((member) => !named.has(member.name));
    for (const member of gone) this.#members.delete(member.name);
    this.#shuffle();
    return gone;
  }

  /** The next to be probed; undefined: nobody is left. Who does not answer us is looked at again in its own time. */
  next(): Member | undefined {
    for (let tries = 0; tries <= this.#ring.length; tries++) {
      if (this.#ringAt >= this.#ring.length) {
        this.#shuffle();
        this.round++;
      }
      const member = this.#ring[this.#ringAt++];
      if (member !== undefined && !member.isUnreachable) return member;
    }
    return undefined;
  }

  /** Up to `count` members at random of those that `suit`. */
  sample(count: number, suits: (member: Member) => boolean): Member[] {
    const found: Member[] = [];
    // A few tries suffice in a healthy pool, and in a sick one nobody suits.
    for (let tries = 0; tries < count * 8 && found.length < count; tries++) {
      const member = this.#ring[Math.floor(this.#random.unit() * this.#ring.length)];
      if (member !== undefined && suits(member) && !found.includes(member)) found.push(member);
    }
    return found;
  }

  #shuffle(): void {
    const ring = [...this.#members.values()];
    for (let i = ring.length - 1; i > 0; i--) {
      const j = Math.floor(this.#random.unit() * (i + 1));
      [ring[i], ring[j]] = [ring[j] as Member, ring[i] as Member];
    }
    this.#ring = ring;
    this.#ringAt = 0;
  }
}
