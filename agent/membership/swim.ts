// One member of the gossip pool: SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips,
// Currey 2017). It does no I/O: datagrams and streams are passed as bytes, and time and randomness
// are injected.
//
//   Claims about a member:   alive <--refuted by itself, higher incarnation-- suspect --unrefuted--> dead
//
// This member verifies each claim itself (prober.ts). Only its own observations mark a member down,
// never gossip.
//
// The keys are shared, so any member can forge any message. Names and addresses therefore come from
// the server, and replies go to those addresses. A reply counts only with the nonce of our request,
// and a claim only triggers a verification.
//
// A large pool (member-table.ts) differs in three ways: news does not speed up probes, exchanges
// carry only bad news, and suspicions may stay local to the accuser (follow-ups.ts).
import { assert } from "#agent/base/assert.ts";
import type { Clock, Random, Timer, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { Awareness } from "./awareness.ts";
import { BroadcastQueue } from "./broadcast-queue.ts";
import { type Claim, INCARNATION_MAX, overrides } from "./claim.ts";
import {
  claimBytes,
  DATAGRAM_BYTES_MAX,
  decodePacket,
  encodePacket,
  type GossipPacket,
  type Message,
  packetBytes,
  wallSecondsOf,
} from "./codec.ts";
import type { GossipNet } from "./gossip-net.ts";
import { type Keyring, SEAL_BYTES } from "./keyring.ts";
import type { Member, MemberView } from "./member.ts";
import { DENSE_POOL_MAX, MemberTable, type TableConfig } from "./member-table.ts";
import { type HeartbeatEndpoint, Neighbours } from "./neighbours.ts";
import { PoolClock } from "./pool-clock.ts";
import { PROBE_EVERY_MS, Prober, VERIFY_MS } from "./prober.ts";
import type { Roster } from "./roster.ts";
import { CONFIRMATIONS_WANTED, Suspicion } from "./suspicion.ts";

export interface SwimDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
  randomBytes(count: number): Uint8Array;
  readonly keyring: Keyring;
  readonly net: GossipNet;
  /** Undefined: this member neither sends heartbeats nor expects any. */
  readonly heartbeats?: HeartbeatEndpoint | undefined;
  /**
   * Whether this host may send traffic to that member. In a large pool, only a member's clients
   * check a rumour about it. Default: true.
   */
  isCalled?(name: string): boolean;
  /** Called when a claim or an observation about a member changes. */
  onChange(member: MemberView): void;
  /**
   * This member's clock is that far ahead of the pool's, so it stops attracting traffic. Undefined
   * when the clock is right again.
   */
  onOwnClock(aheadMs: number | undefined): void;
}

/**
 * Minimum suspicion timeout = this * max(1, log10(members)) * PROBE_EVERY_MS, like memberlist's
 * SuspicionMult.
 */
const SUSPICION_FACTOR = 4;
/**
 * News is gossiped immediately rather than with the next ping: to this many members, every
 * NEWS_EVERY_MS while any is queued.
 */
const NEWS_FANOUT = 3;
const NEWS_EVERY_MS = 50;
/** Without a reachable member, the interval doubles up to this. A reply ends the backoff. */
const NEWS_BACKOFF_MAX_MS = 30_000;
/**
 * Interval of the full state exchange (push/pull) with one member, by stream. It repairs lost
 * datagrams and updates returning members.
 */
const EXCHANGE_EVERY_MS = 30_000;
/**
 * Interval of the first few exchanges, and after a failed one. The first partner may be as new as
 * we are.
 */
const EXCHANGE_SOON_MS = 1_000;
const EXCHANGES_SOON = 3;
/**
 * Every large pool retransmits news like a pool of this size: to 16 of the 32 distant contacts. A
 * member then misses it with a probability of 2^-32.
 */
const LARGE_POOL_NOMINAL_SIZE = 1_000;
/** After a false suspicion, a large pool's suspicions stay local to the accuser for this long. */
const WARY_MS = 60_000;

export class Swim {
  readonly #deps: SwimDeps;
  readonly #table: MemberTable;
  readonly #queue = new BroadcastQueue();
  readonly #awareness = new Awareness();
  readonly #prober: Prober;
  readonly #neighbours: Neighbours;
  readonly #clock: PoolClock;
  readonly #exchangeTask: PeriodicTask;
  /** Subjects of rumours that this member did not check, because it sends them no traffic. */
  readonly #unchecked = new Set<Member>();
  #incarnation = 0;
  /** When another member last refuted a suspicion. */
  #refutedMs = Number.NEGATIVE_INFINITY;
  #hasLeft = false;
  #isStopped = false;
  /** The next round of gossip, while news is queued. */
  #news: { readonly timer: Timer; readonly afterMs: number } | undefined;
  /** Number of exchanges that got a response. */
  #exchanges = 0;
  /**
   * Number of rejected packets: not encrypted with our keys, malformed, or from a member that the
   * server does not list.
   */
  refused = 0;
  /** Number of valid packets. */
  accepted = 0;

  constructor(config: TableConfig, deps: SwimDeps) {
    this.#deps = deps;
    this.#table = new MemberTable(config, deps.random);
    this.#clock = new PoolClock(deps.clock);
    this.#exchangeTask = new PeriodicTask({}, deps, () => this.#exchange());
    this.#neighbours = new Neighbours({
      ...deps,
      table: this.#table,
      endpoint: deps.heartbeats,
      send: (to, message) => this.#send(to, message),
    });
    this.#prober = new Prober({
      ...deps,
      table: this.#table,
      neighbours: this.#neighbours,
      awareness: this.#awareness,
      send: (to, message) => this.#send(to, message),
      sendByStream: (to, message) => this.#request(to, { message, claims: this.#accusationOf(to) }),
      onSilent: (member) => this.#suspect(member),
      onSeen: (member) => this.#seen(member),
      onDead: (member) => this.#declareDead(member),
      // In a small pool, all helpers may have died too.
      onUnconfirmed: (member) => {
        if (!this.#table.isLarge) this.#accuse(member);
      },
    });
  }

  start(): void {
    this.#prober.start();
    this.#exchangeTask.schedule(this.#deps.random.unit() * EXCHANGE_SOON_MS);
  }

  stop(): void {
    this.#isStopped = true;
    this.#prober.stop();
    this.#exchangeTask.stop();
  }

  /** Announces that this member wants no more traffic. It keeps replying until stop(). */
  leave(): void {
    this.#hasLeft = true;
    this.#broadcast(this.#own);
    // An idle agent may stop before any timer runs.
    this.#news?.timer.cancel();
    this.#spread(NEWS_EVERY_MS);
  }

  /** Returns the names of the members that were removed. */
  setMembers(roster: Roster): string[] {
    const table = this.#table;
    const before = table.size;
    const { gone, moved } = table.replace(roster);
    for (const member of gone) {
      this.#queue.forget(member.name);
      this.#unchecked.delete(member);
    }
    const isAffected = !table.isSparse || table.findNear();
    if (isAffected || gone.some((one) => this.#neighbours.watches(one))) this.#neighboursChanged();
    if (!table.isLarge && (gone.length > 0 || table.size !== before)) this.#prober.hurry();
    for (const member of moved) {
      this.#seen(member);
      // An accusation may also be true at the new address.
      if ((member.known?.status ?? "alive") !== "alive") this.#check(member);
    }
    return gone.map(({ name }) => name);
  }

  /**
   * Keeps a member down that was down for the previous process, and probes it at once. Call it right
   * after start(). Returns false if the server does not list the member.
   */
  restoreDown(name: string): boolean {
    const member = this.#table.get(name);
    if (member === undefined) return false;
    member.wasDown = true;
    member.isUnreachable = true;
    member.probedMs = Number.NEGATIVE_INFINITY;
    this.#prober.followUps.recheck(member);
    this.#changed(member);
    return true;
  }

  /** Call when `isCalled` may have become true for some members. */
  callsChanged(): void {
    // A copy: a member that stays unchecked is added again, and iterating the set itself would never end.
    for (const member of [...this.#unchecked]) this.#check(member);
  }

  /** Call on a neighbour's first heartbeat, and on the first after missed ones. */
  heartbeatReceived(name: string): void {
    this.#neighbours.received(name);
  }
  /** Call when a neighbour's heartbeats have stopped. */
  heartbeatMissed(name: string): void {
    const member = this.#neighbours.missed(name);
    if (member === undefined) return;
    this.#prober.missed(member);
    this.#prober.neighboursChanged();
  }
  /** Call when this member's heartbeat ports have changed. */
  heartbeatsMoved(): void {
    this.#neighbours.reopened();
    this.#prober.hurry();
  }
  /** Call when this machine's wall clock has jumped, so that the others' clocks are read soon. */
  clockSet(): void {
    this.#prober.hurry();
  }

  /** The other members. A sparse table lists only those with a claim, and unreachable ones. */
  get members(): MemberView[] {
    const { poolMs } = this.#clock;
    return [...this.#table.all()]
      .filter((one) => !this.#table.isSparse || one.known !== undefined || one.isUnreachable)
      .map((member) => member.view(poolMs));
  }
  /** Other members that the server lists. */
  get size(): number {
    return this.#table.size;
  }
  /** Whether the member is down because it does not reply at its address. */
  isSilent(name: string): boolean {
    return this.#table.peek(name)?.isSilent ?? false;
  }

  receive(datagram: Uint8Array): void {
    if (datagram.length > DATAGRAM_BYTES_MAX) return;
    const packet = this.#open(datagram);
    if (packet !== undefined) this.#onPacket(packet);
  }

  /** Handles a request that arrived by stream. Returns the response, or undefined for none. */
  respond(request: Uint8Array): Uint8Array | undefined {
    const packet = this.#open(request);
    if (packet === undefined) return undefined;
    const { message } = packet;
    const from = this.#table.get(message.from);
    if (from === undefined || this.#isStopped) return undefined;
    this.#meet(from);
    this.#onClaims(packet);
    if (message.is === "exchange") return this.#seal(this.#fullState(packet.claims));
    if (message.is !== "ping" || message.to !== this.#table.self) return undefined;
    return this.#seal({ message: this.#ack(message.nonce), claims: [] });
  }

  #open(sealed: Uint8Array): GossipPacket | undefined {
    const opened = this.#deps.keyring.open(sealed);
    const packet = opened === undefined ? undefined : decodePacket(opened);
    if (packet !== undefined && this.#table.get(packet.message.from) !== undefined) {
      this.accepted++;
      return packet;
    }
    this.refused++;
    return undefined;
  }

  #seal(packet: GossipPacket): Uint8Array | undefined {
    return this.#deps.keyring.seal(encodePacket(packet));
  }

  #onPacket({ message, claims }: GossipPacket): void {
    const from = this.#table.get(message.from);
    if (from === undefined || this.#isStopped) return;
    this.#meet(from);
    // Process the claims first, so that a pinged suspect can refute in its reply.
    this.#onClaims({ message, claims });
    if (message.is !== "ack") this.#prober.followUps.recheck(from);
    switch (message.is) {
      case "ping":
        if (message.to === this.#table.self) this.#send(from, this.#ack(message.nonce));
        return;
      case "ack":
        this.#readClock(
          from,
          message.wallSeconds,
          this.#prober.onAck(message.nonce, from, message.isLeaving),
        );
        return;
      case "ping_req": {
        const to = this.#table.get(message.to);
        if (to !== undefined) this.#prober.probeFor(from, to, message.nonce);
        return;
      }
      case "relayed":
      case "no_response": {
        const to = this.#table.get(message.to);
        if (to !== undefined) {
          this.#prober.onIndirectResult(message.nonce, from, to, message.is === "relayed");
        }
        return;
      }
      case "heartbeats_wanted":
        if (message.to === this.#table.self) this.#neighbours.requested(message);
        return;
      case "gossip":
      case "exchange":
        return;
    }
  }

  #ack(nonce: number): Extract<Message, { is: "ack" }> {
    const wallSeconds = wallSecondsOf(this.#deps.clock.wallMs());
    return { is: "ack", nonce, from: this.#table.self, isLeaving: this.#isLeaving, wallSeconds };
  }

  #readClock(from: Member, wallSeconds: number, pingKind: "scheduled" | "extra" | undefined): void {
    if (pingKind === undefined) return;
    from.wall = { wallMs: wallSeconds * 1_000, atMs: this.#deps.clock.nowMs() };
    // An attacker can get members verified more often by accusing them. They must not outvote the
    // others that way.
    if (pingKind === "extra") return;
    const wasOff = this.#clock.isOff;
    this.#clock.record(from.name, from.wall);
    if (this.#clock.isOff === wasOff) return;
    if (wasOff) this.#incarnation = Math.min(this.#incarnation + 1, INCARNATION_MAX);
    this.#broadcast(this.#own);
    this.#deps.onOwnClock(wasOff ? undefined : this.#clock.aheadMs);
  }

  #onClaims({ message, claims }: GossipPacket): void {
    const table = this.#table;
    const isRumour = message.is === "gossip";
    for (const claim of claims) {
      // An exchange may list all members. A sparse table must not create a record for each.
      const isPlain = claim.status === "alive" && !isRumour;
      const member = isPlain ? table.peek(claim.name) : table.get(claim.name);
      if (member !== undefined) this.#onClaim(member, claim, isRumour);
      else if (claim.name === table.self) this.#onClaimAboutSelf(claim);
    }
  }

  #onClaim(member: Member, claim: Claim, isRumour: boolean): void {
    const { known } = member;
    if (!overrides(claim, known)) {
      const isSame = claim.status === "suspect" && claim.incarnation === known?.incarnation;
      if (isSame && member.suspicion?.confirm(claim.by) === true) {
        this.#broadcast(claim);
        this.#awaitRefutation(member);
      }
      return;
    }
    if (claim.status === "alive") this.#welcomeBack(member);
    this.#acceptClaim(member, claim, isRumour);
    if (claim.status === "alive") this.#verifyReturn(member);
    else this.#check(member);
  }

  #check(member: Member): void {
    this.#unchecked.delete(member);
    if (!this.#table.isLarge || member.hasReplied || (this.#deps.isCalled?.(member.name) ?? true))
      this.#prober.followUps.check(member);
    else this.#unchecked.add(member);
  }

  /** An unreachable member may be probed only rarely, so its refutation must end that state. */
  #welcomeBack(member: Member): void {
    this.#unchecked.delete(member);
    if (member.known?.status === "suspect") this.#refutedMs = this.#deps.clock.nowMs();
    if (member.known?.status === "dead") member.returnedMs = this.#deps.clock.nowMs();
    if (member.hasReplied || !this.#table.isLarge) this.#prober.followUps.recheck(member);
    else if (member.known !== undefined) {
      member.isUnreachable = false;
      member.clearIndirectResults();
    }
  }

  #onClaimAboutSelf({ status, incarnation }: Claim): void {
    if (status === "alive" || this.#isLeaving) return;
    // An older accusation was already refuted, but its sender missed that, so the refutation is
    // repeated.
    if (incarnation >= this.#incarnation) {
      this.#incarnation = Math.min(incarnation + 1, INCARNATION_MAX);
      this.#awareness.adjust(1);
    }
    this.#broadcast(this.#own);
  }

  /**
   * Called when both the direct and the indirect probes failed. A member that was never known to be
   * alive is not accused.
   */
  #suspect(member: Member): void {
    const { known } = member;
    if (known === undefined || !this.#table.has(member)) return;
    if (this.#keepsSuspicionsLocal && known.status === "alive") {
      this.#prober.followUps.suspectLocally(member);
      return;
    }
    this.#accuse(member);
  }

  #accuse(member: Member): void {
    const { known } = member;
    if (known === undefined) return;
    const claim: Claim = {
      name: member.name,
      status: "suspect",
      incarnation: known.incarnation,
      by: this.#table.self,
    };
    this.#onClaim(member, claim, false);
  }

  /**
   * Gossiping a suspicion detects a death a second sooner. But on starved hosts each false one
   * makes all members verify, which starves them further. A small pool can afford that, unless
   * this member is starved itself.
   */
  get #keepsSuspicionsLocal(): boolean {
    const { isLarge, size } = this.#table;
    const nowMs = this.#deps.clock.nowMs();
    const wasWrongLately = nowMs - this.#refutedMs < WARY_MS;
    const isStarved = this.#awareness.isStarved(nowMs);
    return size > DENSE_POOL_MAX || ((isLarge || isStarved) && wasWrongLately);
  }

  #declareDead(member: Member): void {
    const { name, known } = member;
    const incarnation = known?.incarnation ?? 0;
    this.#acceptClaim(member, { name, status: "dead", incarnation, by: this.#table.self }, false);
    if (member.isUnreachable && !member.hasReplied) this.#prober.followUps.check(member);
  }

  #seen(member: Member): void {
    if (!this.#table.has(member)) return; // A verification may end after the member's removal.
    if (this.#news !== undefined && !member.isUnreachable) this.#spreadSoon();
    this.#verifyReturn(member);
    this.#changed(member);
    this.#deps.onChange(member.view(this.#clock.poolMs));
  }

  /** In a sparse table only near members can become neighbours, so others cause no work. */
  #changed(member: Member): void {
    const table = this.#table;
    if (table.isSparse && !table.isNear(member) && !this.#neighbours.watches(member)) return;
    if (table.isSparse) table.findNear();
    this.#neighboursChanged();
  }

  #neighboursChanged(): void {
    this.#neighbours.changed();
    this.#prober.neighboursChanged();
  }

  /**
   * Verifies a leaving member that claims to accept traffic again. It is verified twice, because a
   * reply that says otherwise may have been delayed.
   */
  #verifyReturn(member: Member): void {
    if (!member.isLeaving || member.known?.status !== "alive") return;
    this.#prober.verify(member);
    this.#deps.timers.after(VERIFY_MS, () => member.isLeaving && this.#prober.verify(member));
  }

  #meet(member: Member): void {
    if (member.known !== undefined) return;
    member.known = { status: "alive", incarnation: 0, sinceMs: this.#deps.clock.nowMs() };
    this.#changed(member);
    this.#deps.onChange(member.view(this.#clock.poolMs));
  }

  #acceptClaim(member: Member, claim: Claim, isRumour: boolean): void {
    const { status, incarnation } = claim;
    const nowMs = this.#deps.clock.nowMs();
    assert(incarnation >= (member.known?.incarnation ?? 0), "a member's incarnation never falls");
    const isSame = member.known?.status === status;
    // An "alive" claim is not news unless something bad was known. Otherwise a large pool would
    // gossip nothing else at startup.
    const isAliveNews = this.#table.isLarge
      ? isRumour || (member.known?.status ?? "alive") !== "alive"
      : member.known !== undefined;
    const isNews = status !== "alive" || isAliveNews;
    member.known = {
      status,
      incarnation,
      sinceMs: isSame ? (member.known?.sinceMs ?? nowMs) : nowMs,
    };
    member.suspicion = undefined;
    if (isNews) this.#broadcast(claim);
    this.#changed(member);
    if (status === "suspect") this.#suspectFromNow(member, claim.by);
    this.#deps.onChange(member.view(this.#clock.poolMs));
  }

  #suspectFromNow(member: Member, accuser: string): void {
    const scale = Math.max(1, Math.log10(this.#table.size + 1));
    const minMs = SUSPICION_FACTOR * scale * PROBE_EVERY_MS;
    const wanted = Math.min(CONFIRMATIONS_WANTED, this.#table.size - 1);
    member.suspicion = new Suspicion({ minMs, wanted }, accuser, this.#deps.clock.nowMs());
    this.#awaitRefutation(member);
  }

  #awaitRefutation(member: Member): void {
    const { suspicion } = member;
    if (suspicion === undefined) return;
    const { dueMs } = suspicion;
    this.#deps.timers.after(Math.max(0, dueMs - this.#deps.clock.nowMs()), () => {
      if (this.#isStopped || member.suspicion !== suspicion) return;
      assert(member.known?.status === "suspect", "only a suspect has a suspicion");
      // Confirmations moved the deadline earlier, so another timer is responsible.
      if (suspicion.dueMs < dueMs || !this.#table.has(member)) return;
      if (member.repliedMs > suspicion.sinceMs) {
        // The suspect replies to us, so its refutation was lost or its accuser lies. We do not
        // declare it dead. Every ping informs it of the accusation, so we ping it now.
        this.#suspectFromNow(member, this.#table.self);
        this.#prober.verify(member);
        return;
      }
      this.#declareDead(member);
    });
  }

  get #isLeaving(): boolean {
    return this.#hasLeft || this.#clock.isOff;
  }

  get #own(): Claim {
    const { self } = this.#table;
    const status = this.#isLeaving ? "left" : "alive";
    return { name: self, status, incarnation: this.#incarnation, by: self };
  }

  #broadcast(claim: Claim): void {
    if (!this.#table.isLarge) this.#prober.hurry();
    this.#queue.add(claim);
    this.#spreadSoon();
  }

  #spreadSoon(): void {
    if (this.#news !== undefined && this.#news.afterMs <= NEWS_EVERY_MS) return;
    this.#news?.timer.cancel();
    this.#spreadAfter(1);
  }

  #spreadAfter(afterMs: number): void {
    this.#news = { afterMs, timer: this.#deps.timers.after(afterMs, () => this.#spread(afterMs)) };
  }

  #spread(waitedMs: number): void {
    this.#news = undefined;
    if (this.#queue.size === 0 || this.#isStopped) return;
    const message: Message = { is: "gossip", from: this.#table.self };
    const receivers = this.#table.sample(NEWS_FANOUT, (one) => !one.isUnreachable);
    for (const member of receivers) this.#send(member, message);
    // A packet to a claim's subject does not count as a transmission. Without another receiver,
    // that claim would stay in the queue forever.
    if (receivers.length === 1) this.#queue.forget((receivers[0] as Member).name);
    const backoffMs = receivers.length === 0 ? Math.min(2 * waitedMs, NEWS_BACKOFF_MAX_MS) : 0;
    this.#spreadAfter(Math.max(NEWS_EVERY_MS, backoffMs));
  }

  #exchange(): void {
    const scale = Math.max(1, Math.log2((this.#table.size + 1) / 32));
    const vary = 0.5 + this.#deps.random.unit();
    const next = (hasResponse: boolean): void => {
      if (hasResponse) this.#exchanges++;
      const isSettled = hasResponse && this.#exchanges >= EXCHANGES_SOON;
      this.#exchangeTask.schedule(
        (isSettled ? EXCHANGE_EVERY_MS * scale : EXCHANGE_SOON_MS) * vary,
      );
      if (isSettled) this.#table.sweep();
    };
    const [partner] = this.#table.sample(1, (one) => !one.isUnreachable);
    if (partner === undefined) next(false);
    else this.#request(partner, this.#fullState([]), next);
  }

  /**
   * Builds the state for an exchange. `partnerClaims` are the partner's claims. A large pool lists
   * a live member only to correct the partner.
   */
  #fullState(partnerClaims: readonly Claim[]): GossipPacket {
    const accused = new Set(
      partnerClaims.flatMap(({ name, status }) => (status === "alive" ? [] : name)),
    );
    const claims: Claim[] = [this.#own];
    for (const { name, known } of this.#table.all()) {
      if (known === undefined) continue;
      // A restarted member must learn incarnations, or the others would ignore its accusations.
      const hasRefuted = known.incarnation > 0 && this.#table.size <= DENSE_POOL_MAX;
      if (!this.#table.isLarge || hasRefuted || known.status !== "alive" || accused.has(name))
        claims.push({ name, ...known, by: this.#table.self });
    }
    return { message: { is: "exchange", from: this.#table.self }, claims };
  }

  /**
   * The accusation that every message to an accused member carries, so that it can refute
   * (Lifeguard's buddy system).
   */
  #accusationOf({ name, known }: Member): Claim[] {
    if (known === undefined || known.status === "alive") return [];
    return [{ name, ...known, by: this.#table.self }];
  }

  #send(to: Member, message: Message): void {
    const { isLarge, size } = this.#table;
    const claims = this.#accusationOf(to);
    // In a large pool, news travels only in gossip messages, which go to the contacts round-robin.
    // An ack therefore carries the refutation itself.
    if (isLarge && message.is === "ack" && this.#incarnation > 0) claims.push(this.#own);
    if (this.#queue.size > 0 && (!isLarge || message.is === "gossip")) {
      const used = claims.reduce((sum, claim) => sum + claimBytes(claim), packetBytes(message));
      const bytesMax = DATAGRAM_BYTES_MAX - SEAL_BYTES - used;
      claims.push(
        ...this.#queue.take(bytesMax, isLarge ? LARGE_POOL_NOMINAL_SIZE : size + 1, to.name),
      );
    }
    const sealed = this.#seal({ message, claims });
    if (sealed !== undefined) this.#deps.net.send(to, sealed);
  }

  /** Sends a request by stream. `onDone` receives whether a valid response arrived. */
  #request(
    to: Member,
    packet: GossipPacket,
    onDone: (hasResponse: boolean) => void = () => {},
  ): void {
    const sealed = this.#seal(packet);
    if (sealed === undefined) {
      onDone(false);
      return;
    }
    this.#deps.net.request(to, sealed, (bytes) => {
      let hasResponse = false;
      try {
        const response = bytes === undefined ? undefined : this.#open(bytes);
        if (response?.message.from !== to.name) return;
        this.#onPacket(response);
        hasResponse = true;
      } finally {
        // Also after an exception, because the next exchange depends on it.
        onDone(hasResponse);
      }
    });
  }
}
