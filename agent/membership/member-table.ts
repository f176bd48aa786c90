// This member's records of the other members, and the order in which it probes them.
//
// Up to DENSE_POOL_MAX it has a record of every member. Beyond that it talks to a fixed number of
// contacts, so its memory, its packets and the kernel's neighbour table do not grow with the pool
// (docs/design/gossip.md). It then keeps records only of contacts, senders and subjects of rumours.
import type { Random } from "#agent/base/clock.ts";
import { Member } from "./member.ts";
import { ringHash } from "./neighbour-order.ts";
import { type MemberAddress, Roster } from "./roster.ts";

/**
 * Number of other members above which a pool is large and gossips more sparingly (swim.ts).
 */
export const SMALL_POOL_MAX = 32;
/** Number of other members above which an agent's table is sparse. */
export const DENSE_POOL_MAX = 256;
/**
 * Distances of the distant contacts, as fractions of the ring. All members use the same ones, so
 * each is the contact of equally many.
 */
const CONTACT_DISTANCES = Array.from({ length: 32 }, (_, i) => ringHash(`contact ${i}`) / 2 ** 32);
/**
 * Near contacts on each side. They get an initial probe, so that they can be accused if the
 * neighbours in between die with them.
 */
const NEAR_CONTACTS = 4;
const NEAR_STEPS_MAX = 64;
const IDLE_SWEEPS_MAX = 8;

export interface TableConfig {
  readonly name: string;
  /**
   * The config server's member name. The server tracks and initially probes every member, even in a
   * large pool. Every member initially probes the server, which rarely retries a silent one.
   */
  readonly server?: string | undefined;
}

export class MemberTable {
  readonly self: string;
  readonly #server: string | undefined;
  readonly #tracksAll: boolean;
  readonly #members = new Map<string, Member>();
  readonly #random: Random;
  #roster = Roster.of([]);
  /** Index of the member after this one. */
  #firstAt = 0;
  /**
   * All members in probe order, reshuffled after each round (SWIM 4.3: this bounds the time to
   * first detection). Empty if sparse.
   */
  #ring: Member[] = [];
  #ringAt = 0;
  #sampleAt = 0;
  /** The near contacts, including the unreachable members between them. */
  #near: readonly Member[] = [];
  readonly #ungreeted = new Set<Member>();
  /** Number of members, excluding this one. */
  size = 0;
  /** Number of completed probe rounds. */
  round = 0;

  constructor({ name, server }: TableConfig, random: Random) {
    this.self = name;
    this.#server = server;
    this.#tracksAll = name === server;
    this.#random = random;
  }

  get isLarge(): boolean {
    return this.size > SMALL_POOL_MAX;
  }

  get isSparse(): boolean {
    return this.size > DENSE_POOL_MAX && !this.#tracksAll;
  }

  /** True on a config server whose pool has one agent. */
  get hasOnlyAgent(): boolean {
    return this.#tracksAll && this.size === 1;
  }

  /**
   * True on a config server of a large pool that has no message from or about this member. A
   * firewall can make that true of thousands.
   */
  isUnknown(member: Member): boolean {
    return this.#tracksAll && this.size > DENSE_POOL_MAX && member.known === undefined;
  }

  /**
   * Creates a record if necessary. Returns undefined for this member's own name, or a name that the
   * server does not list.
   */
  get(name: string): Member | undefined {
    const member = this.#members.get(name);
    const listed = member ?? (name === this.self ? undefined : this.#roster.get(name));
    return listed && this.#track(listed);
  }

  /** Like get(), but creates no record. */
  peek(name: string): Member | undefined {
    return this.#members.get(name);
  }

  /** False after the member's removal, even if a new member has its name. */
  has(member: Member): boolean {
    return this.#members.get(member.name) === member;
  }

  /** The members that have a record. */
  all(): Iterable<Member> {
    return this.#members.values();
  }

  /**
   * Applies the server's member list. `gone` are the records of removed or replaced members, and
   * `moved` those with a new address.
   */
  replace(roster: Roster): { gone: Member[]; moved: Member[] } {
    const hasSelf = roster.get(this.self) === undefined ? 0 : 1;
    this.#roster = roster;
    this.size = roster.size - hasSelf;
    this.#firstAt = roster.indexOf(this.self) + hasSelf;
    const gone: Member[] = [];
    const moved: Member[] = [];
    for (const member of this.#members.values()) {
      const listed = roster.get(member.name);
      if (listed === undefined || !isSameGeneration(member, listed)) gone.push(member);
      else if (member.moveTo(listed)) moved.push(member);
    }
    for (const member of gone) this.#drop(member);
    this.#ring = [];
    if (this.isLarge) this.round ||= 1; // Initial probes replace the first round.
    if (this.isSparse) this.#greetServer();
    else this.#fillRing();
    return { gone, moved };
  }

  #greetServer(): void {
    const server = this.#server === undefined ? undefined : this.get(this.#server);
    if (server !== undefined) this.#greetOnce(server);
  }

  #fillRing(): void {
    for (let step = 0; step < this.size; step++) {
      const member = this.#at(step);
      if (this.isLarge) this.#greetOnce(member);
    }
    this.#shuffle();
  }

  /** Selects the near contacts of a sparse table again. Returns true if they changed. */
  findNear(): boolean {
    const near: Member[] = [];
    for (const isAfter of [true, false]) {
      for (let step = 0, found = 0; step < NEAR_STEPS_MAX && found < NEAR_CONTACTS; step++) {
        const member = this.#at(isAfter ? step : this.size - 1 - step);
        near.push(member);
        if (member.isUnreachable || member.isGivenUp) continue;
        found++;
        this.#greetOnce(member);
      }
    }
    const before = this.#near;
    this.#near = near;
    return near.length !== before.length || near.some((member, i) => member !== before[i]);
  }

  isNear(member: Member): boolean {
    return this.#near.includes(member);
  }

  /**
   * Takes members that await their initial probe, which has priority. A server takes several, so
   * that it probes all within 1,000 calls.
   */
  takeUngreeted(): Member[] {
    const countMax = this.#tracksAll ? this.size / 1_000 : 1;
    const members: Member[] = [];
    for (const member of this.#ungreeted) {
      this.#ungreeted.delete(member);
      if (members.push(member) >= countMax) break;
    }
    return members;
  }

  /**
   * The next member to probe, or undefined if none is reachable. Unreachable members have their own
   * schedule.
   */
  next(): Member | undefined {
    const count = this.isSparse ? CONTACT_DISTANCES.length : this.#ring.length;
    for (let tries = 0; tries <= count; tries++) {
      if (this.#ringAt >= count) {
        this.#shuffle();
        this.round++;
      }
      const member = this.isSparse
        ? this.#distantContact(this.#ringAt++)
        : this.#ring[this.#ringAt++];
      if (member !== undefined && !member.isUnreachable) return member;
    }
    return undefined;
  }

  /**
   * Up to `count` members that satisfy `suits`: chosen at random, or round-robin from the distant
   * contacts if sparse.
   */
  sample(count: number, suits: (member: Member) => boolean): Member[] {
    const found: Member[] = [];
    this.#sampleAt ||= 1 + Math.floor(this.#random.unit() * CONTACT_DISTANCES.length);
    // A few tries suffice in a healthy pool. In a sick one, more tries would find no member either.
    for (let tries = 0; tries < count * 8 && found.length < count; tries++) {
      const member = this.isSparse
        ? this.#distantContact(this.#sampleAt++)
        : this.#ring[Math.floor(this.#random.unit() * this.#ring.length)];
      if (member !== undefined && suits(member) && !found.includes(member)) found.push(member);
    }
    return found;
  }

  /**
   * For a dense table: whether some other member has neither replied nor been found unreachable
   * yet.
   */
  awaitsReplies(except: Member): boolean {
    return this.#ring.some((one) => one !== except && !one.hasReplied && !one.isUnreachable);
  }

  /**
   * Call every few minutes. A sparse table drops the records of healthy members that have long been
   * unused.
   */
  sweep(): void {
    if (!this.isSparse) return;
    for (const member of this.#members.values()) {
      const isPlain = !member.isDown && (member.known?.status ?? "alive") === "alive";
      if (++member.idleSweeps > IDLE_SWEEPS_MAX && isPlain && !this.isNear(member))
        this.#drop(member);
    }
  }

  #greetOnce(member: Member): void {
    const wasProbed = member.probedMs > Number.NEGATIVE_INFINITY;
    if (!wasProbed && !member.hasReplied) this.#ungreeted.add(member);
  }

  #distantContact(index: number): Member {
    return this.#at(
      Math.floor((CONTACT_DISTANCES[index % CONTACT_DISTANCES.length] ?? 0) * this.size),
    );
  }

  /** `step` runs from 0, the member after this one, to `size` - 1, the member before it. */
  #at(step: number): Member {
    const { entries } = this.#roster;
    return this.#track(entries[(this.#firstAt + step) % entries.length] as MemberAddress);
  }

  #track(listed: MemberAddress): Member {
    const member = this.#members.getOrInsertComputed(listed.name, () => new Member(listed));
    member.idleSweeps = 0;
    return member;
  }

  #drop(member: Member): void {
    this.#members.delete(member.name);
    this.#ungreeted.delete(member);
  }

  #shuffle(): void {
    const ring = this.isSparse ? [] : [...this.#members.values()];
    for (let i = ring.length - 1; i > 0; i--) {
      const j = Math.floor(this.#random.unit() * (i + 1));
      [ring[i], ring[j]] = [ring[j] as Member, ring[i] as Member];
    }
    this.#ring = ring;
    this.#ringAt = 0;
  }
}

const isSameGeneration = ({ generation: one }: Member, { generation }: MemberAddress): boolean =>
  one === undefined || generation === undefined || one === generation;
