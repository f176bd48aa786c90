// Finds out who answers. Two things with one wire:
//
//   probe   one member a period, in turn: ping, then by others (SWIM); nobody got an answer: it is suspected, and all hear of it
//   look    this member's own: several pings and a stream; no answer to any: it is unreachable from here
//
// A probe says whom to look at; only a look lowers health. Whoever finds its own timers late was itself away (stopped, starved):
// what it missed meanwhile says nothing about others. A probe is asked anew; of a look, time away does not count.
import type { Clock, Timer, Timers } from "../base/clock.ts";
import type { Awareness } from "./awareness.ts";
import { type Message, NONCE_BYTES } from "./codec.ts";
import { FollowUps } from "./follow-ups.ts";
import { GRACE_MS } from "./heartbeats.ts";
import type { Member } from "./member.ts";
import type { MemberTable } from "./member-table.ts";
import type { Neighbours } from "./neighbours.ts";

export const PROBE_EVERY_MS = 200;
/** The same while there is no news, and neighbours watch each other (neighbours.ts). */
const CALM_EVERY_MS = 10_000;
/** For what may share the wake-up of something else. */
const CALM_SLACK_MS = 1_000;
/** So long after the last news. */
const CALM_AFTER_MS = 10_000;
/** Until everybody was asked once: who never answered us is not accused by us. */
const GREET_EVERY_MS = 50;
/** How long a ping of a member with an unknown round trip may take. */
const FIRST_TIMEOUT_MS = 500;
const TIMEOUT_MIN_MS = 100;
const TIMEOUT_MAX_MS = 1_000;
/** Answers that are no further apart come from one waking up. */
const TOGETHER_MS = 50;
/** After that, how long others may take to get an answer for us. */
const INDIRECT_MS = 150;
const INDIRECT_MEMBERS = 3;
/** A look: a ping each step, a stream at the second; long enough for lost packets, short enough that traffic leaves in time. */
export const VERIFY_MS = 500;
const VERIFY_STEP_MS = 125;
/** How many times longer a member that is not well itself looks: it counts its own absence already. */
const VERIFY_FACTOR_MAX = 2;
/** A timer that is later than this says that we were away. */
const STALL_MS = 150;
const PENDING_TTL_MS = 3_000;
const PENDING_MAX = 8_192;
const RELAYS_MAX = 256;

interface PendingPing {
  readonly member: Member;
  readonly sentMs: number;
  /** Whom to tell. */
  readonly relay: { readonly by: Member; readonly nonce: number } | undefined;
  /** What is due unless it is answered. */
  timeout: Timer | undefined;
  /** The nonce was told to this third, which is to look for us. It answers for nobody but itself. */
  readonly helper: Member | undefined;
  /** It was the member's turn; otherwise it was asked because of what others say of it. */
  isScheduled: boolean;
}

export interface ProberDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly table: MemberTable;
  readonly awareness: Awareness;
  /** Whose heartbeats tell most of it. */
  readonly neighbours: Pick<Neighbours, "requestMissing" | "areWatched" | "nextSilent">;
  randomBytes(count: number): Uint8Array;
  send(to: Member, message: Message): void;
  /** The same by stream; the answer comes as any other. */
  sendByStream(to: Member, message: Message): void;
  /** Neither we nor others got an answer, or a look of ours ended without. */
  onSilent(member: Member): void;
  /** isUnreachable or isLeaving changed, or it was heard for the first time. */
  onSeen(member: Member): void;
  /** As in FollowUpsDeps. */
  onDead(member: Member): void;
}

export class Prober {
  readonly followUps: FollowUps;
  readonly #deps: ProberDeps;
  readonly #pending = new Map<number, PendingPing>();
  #relays = 0;
  #isStopped = false;
  #newsMs = Number.NEGATIVE_INFINITY;
  #next: { readonly timer: Timer; readonly isCalm: boolean } | undefined;
  #scheduledProbeMs = Number.NEGATIVE_INFINITY;
  /** When this member was last found to have been away, and for how long in all. */
  #stallEndMs = Number.NEGATIVE_INFINITY;
  #stalledMs = 0;
  /** When an asked third last said anything: our own network works then. */
  #helperRepliedMs = Number.NEGATIVE_INFINITY;

  constructor(deps: ProberDeps) {
    this.#deps = deps;
    this.followUps = new FollowUps({
      table: deps.table,
      nowMs: () => this.#now,
      awakeMs: () => (this.#hasJustResumed ? undefined : this.#now - this.#stalledMs),
      after: (ms, task) => this.#after(ms, task),
      verify: (member) => this.verify(member),
      ping: (member) => this.#ping(member),
      pingByStream: (member) => this.#pingByStream(member),
      probeIndirectly: (member) => this.#probeIndirectly(member),
      onDead: deps.onDead,
    });
  }

  start(): void {
    if (!this.#deps.table.isLarge) this.#newsMs = this.#now;
    this.#probeNext();
  }

  /** There is news, which travels with pings, and may be the first of more. */
  hurry(): void {
    this.#newsMs = this.#now;
    if (this.#isStopped || this.#next?.isCalm !== true) return;
    this.#next.timer.cancel();
    this.#probeNext();
  }

  /** A neighbour may send no heartbeats now: until it does, pings have to watch it. */
  neighboursChanged(): void {
    if (this.#isStopped || this.#next?.isCalm !== true) return;
    this.#next.timer.cancel();
    const timer = this.#after(PROBE_EVERY_MS, () => this.#probeNext());
    this.#next = { timer, isCalm: false };
  }

  /** A neighbour's heartbeats ended: as if a ping had not been answered since the next was due. */
  missed(member: Member): void {
    if (member.isUnreachable) return;
    const nowMs = this.#now;
    member.probedMs = nowMs;
    this.verify(member, Math.max(nowMs - GRACE_MS, member.repliedMs + 1));
    this.#probeIndirectly(member);
    this.#after(this.#timeoutOf(member), () => this.#evaluate(member, nowMs));
  }

  stop(): void {
    this.#isStopped = true;
  }

  /** Starts a look, unless one is under way or its result is known. `sinceMs`: of a ping that nobody answered so far. */
  verify(member: Member, sinceMs = this.#now): void {
    if (member.verifyingSinceMs !== undefined || member.isUnreachable) return;
    member.verifyingSinceMs = sinceMs;
    this.#verifyStep(member, { sinceMs, stalledMs: this.#stalledMs }, 0);
  }

  /** Which question of ours it answers; undefined: none. A member decides when it is asked in its turn as little as any other; a look
   *  follows what others say of it. */
  onAck(nonce: number, from: Member, isLeaving: boolean): "in_turn" | "look" | undefined {
    const pending = this.#pending.get(nonce);
    if (pending === undefined || pending.member !== from || pending.helper !== undefined)
      return undefined;
    this.#forget(nonce);
    if (pending.timeout !== undefined) {
      pending.timeout.cancel();
      this.#deps.awareness.adjust(-1);
    }
    if (pending.relay !== undefined) {
      const { by, nonce } = pending.relay;
      this.#deps.send(by, { is: "relayed", nonce, from: this.#deps.table.self, to: from.name });
    }
    this.#recordReply(from, this.#now - pending.sentMs, isLeaving);
    return pending.isScheduled ? "in_turn" : "look";
  }

  /** A third got an answer, or none, for a question of ours. */
  onIndirectResult(nonce: number, helper: Member, to: Member, wasReached: boolean): void {
    const pending = this.#pending.get(nonce);
    if (pending?.member !== to || pending.helper !== helper) return;
    this.#forget(nonce);
    this.#helperRepliedMs = this.#now;
    const wasSilent = to.isSilent;
    if (wasReached) to.relayedMs = this.#now;
    to.recordIndirectResult(helper.name, wasReached);
    if (to.isSilent !== wasSilent) this.#deps.onSeen(to);
  }

  /** Somebody asks us to ask. */
  probeFor(by: Member, to: Member, nonce: number): void {
    const { table, send } = this.#deps;
    const reportMiss = (): void =>
      send(by, { is: "no_answer", nonce, from: table.self, to: to.name });
    // Thousands may ask at once after a death, and this member has looked already.
    if (table.isLarge && to.isUnreachable && to.isGivenUp) reportMiss();
    else if (this.#relays < RELAYS_MAX) {
      this.#relays++;
      const sentMs = this.#now;
      this.#ping(to, { by, nonce });
      this.#after(this.#timeoutOf(to), () => {
        this.#relays--;
        if (to.repliedMs < sentMs) reportMiss();
      });
    }
  }

  #probeNext(): void {
    this.#sweep();
    const { table, neighbours } = this.#deps;
    const nowMs = this.#now;
    neighbours.requestMissing();
    const isQuiet = nowMs - this.#newsMs > CALM_AFTER_MS;
    const isCalm = neighbours.areWatched && table.round > 0 && isQuiet;
    const silent = isCalm ? neighbours.nextSilent : undefined;
    const greeted = table.takeUngreeted();
    for (const member of greeted) this.#probe(member);
    if (greeted.length === 0) this.#probeScheduledOr(silent);
    const everyMs =
      table.round === 0 || greeted.length > 0
        ? GREET_EVERY_MS
        : isCalm && silent === undefined
          ? CALM_EVERY_MS
          : PROBE_EVERY_MS;
    const isResting = everyMs === CALM_EVERY_MS;
    const timer = this.#after(everyMs, () => this.#probeNext(), isResting ? CALM_SLACK_MS : 0);
    this.#next = { timer, isCalm: isResting };
  }

  #probeScheduledOr(silent: Member | undefined): void {
    const nowMs = this.#now;
    const isScheduled = silent === undefined || nowMs - this.#scheduledProbeMs >= CALM_EVERY_MS;
    const member = isScheduled ? this.#deps.table.next() : silent;
    if (isScheduled) this.#scheduledProbeMs = nowMs;
    if (member !== undefined) this.#probe(member);
  }

  #probe(member: Member): void {
    const sentMs = this.#now;
    member.probedMs = sentMs;
    const pending = this.#pending.get(this.#ping(member));
    const timeoutMs = this.#timeoutOf(member);
    const timeout = this.#after(timeoutMs, () => {
      if (pending !== undefined) pending.timeout = undefined;
      if (member.repliedMs >= sentMs) this.#deps.awareness.adjust(-1);
      else if (this.#deps.table.isUnknown(member)) this.#defer(member);
      else if (this.#stallEndMs >= sentMs) this.#probeAnew(member, sentMs);
      else this.#probeByOthers(member, { sentMs, timeoutMs });
    });
    if (pending === undefined) return;
    pending.timeout = timeout;
    pending.isScheduled = true;
  }

  /** A look at a stranger could neither accuse nor lower it. So its further questions share the budget of unreachable members. */
  #defer(member: Member): void {
    member.isUnreachable = true;
    this.followUps.scheduleRetries(member);
  }

  #probeByOthers(
    member: Member,
    { sentMs, timeoutMs }: { sentMs: number; timeoutMs: number },
  ): void {
    this.verify(member, sentMs);
    this.#probeIndirectly(member);
    this.#after(Math.max(INDIRECT_MS, timeoutMs), () => this.#evaluate(member, sentMs));
  }

  /** Each third has a nonce of its own, so that none can answer for the member, or for another third. */
  #probeIndirectly(member: Member): void {
    const { table } = this.#deps;
    const { self: from, isSparse } = table;
    // Contacts shift with the member list, so a sparse table cannot wait until it has heard them.
    const suits = (one: Member) =>
      one !== member && !one.isUnreachable && (isSparse ? !one.isGivenUp : one.hasReplied);
    const helpers = table.sample(INDIRECT_MEMBERS, suits);
    // A young member finds few thirds, because it has heard few. It must wait for a second witness.
    const awaitsMore = helpers.length < INDIRECT_MEMBERS && table.awaitsReplies(member);
    member.setHelperCount(awaitsMore ? INDIRECT_MEMBERS : helpers.length);
    for (const helper of helpers) {
      const nonce = this.#nonceFor(member, { helper });
      this.#deps.send(helper, { is: "ping_for_me", nonce, from, to: member.name });
    }
  }

  #evaluate(member: Member, sentMs: number): void {
    const { awareness } = this.#deps;
    if (member.repliedMs >= sentMs) awareness.adjust(-1);
    else if (this.#stallEndMs >= sentMs) this.#probeAnew(member, sentMs);
    else if (member.relayedMs < sentMs) {
      if (this.#helperRepliedMs < sentMs) awareness.adjust(1);
      this.#deps.onSilent(member);
    }
  }

  /** Unless its turn came again meanwhile. */
  #probeAnew(member: Member, sentMs: number): void {
    this.verify(member);
    if (member.probedMs === sentMs) this.#probe(member);
  }

  /** `since`: the first question, and how long this member had been away by then. */
  #verifyStep(member: Member, since: { sinceMs: number; stalledMs: number }, step: number): void {
    if (member.repliedMs >= since.sinceMs) {
      member.verifyingSinceMs = undefined;
      return;
    }
    const factor = Math.min(this.#deps.awareness.scale(1), VERIFY_FACTOR_MAX);
    const limitMs = factor * VERIFY_MS + 2 * (member.rttMs ?? 0);
    const awakeMs = this.#now - since.sinceMs - (this.#stalledMs - since.stalledMs);
    if (awakeMs >= limitMs && !this.#hasJustResumed) {
      member.verifyingSinceMs = undefined;
      member.isUnreachable = true;
      this.#deps.onSeen(member);
      // Whoever looked because somebody else suspects it confirms that; one that others reach is not accused.
      if (member.suspicion !== undefined) this.#deps.onSilent(member);
      this.followUps.scheduleRetries(member);
      return;
    }
    this.#ping(member);
    if (step === 1) this.#pingByStream(member);
    this.#after(VERIFY_STEP_MS, () => this.#verifyStep(member, since, step + 1));
  }

  #recordReply(member: Member, rttMs: number, isLeaving: boolean): void {
    const isNews = !member.hasReplied || member.isUnreachable || member.isLeaving !== isLeaving;
    member.rttMs = this.#smoothed(member, rttMs);
    member.repliedMs = this.#now;
    member.isUnreachable = false;
    this.followUps.reached(member);
    member.isLeaving = isLeaving;
    if (isNews) this.#deps.onSeen(member);
  }

  /** Down at once, up slowly, and once for answers that come together: what answers late was mostly busy or stopped, and must not be
   *  waited for as if it were far away. */
  #smoothed(member: Member, rttMs: number): number {
    const { rttMs: before, repliedMs } = member;
    if (before === undefined) return rttMs;
    if (rttMs < before) return (before + rttMs) / 2;
    if (this.#now - repliedMs < TOGETHER_MS) return before;
    return before + (Math.min(rttMs, this.#timeoutOf(member)) - before) / 8;
  }

  #ping(member: Member, relay?: PendingPing["relay"]): number {
    const message = this.#pingMessage(member, relay);
    this.#deps.send(member, message);
    return message.nonce;
  }

  #pingByStream(member: Member): void {
    this.#deps.sendByStream(member, this.#pingMessage(member, undefined));
  }

  #pingMessage(member: Member, relay: PendingPing["relay"]): Extract<Message, { is: "ping" }> {
    const nonce = this.#nonceFor(member, { relay });
    return { is: "ping", nonce, from: this.#deps.table.self, to: member.name };
  }

  #nonceFor(
    member: Member,
    { relay, helper }: Partial<Pick<PendingPing, "relay" | "helper">>,
  ): number {
    if (this.#pending.size >= PENDING_MAX) this.#forgetOldest();
    const nonce = nonceOf(this.#deps.randomBytes(NONCE_BYTES));
    this.#pending.set(nonce, {
      member,
      sentMs: this.#now,
      relay,
      helper,
      timeout: undefined,
      isScheduled: false,
    });
    return nonce;
  }

  #timeoutOf({ rttMs }: Member): number {
    const ms =
      rttMs === undefined
        ? FIRST_TIMEOUT_MS
        : Math.min(TIMEOUT_MAX_MS, Math.max(TIMEOUT_MIN_MS, 3 * rttMs + 50));
    return this.#deps.awareness.scale(ms);
  }

  #sweep(): void {
    const overdueMs = this.#now - PENDING_TTL_MS;
    for (const [nonce, { sentMs }] of this.#pending) {
      if (sentMs > overdueMs) break;
      this.#forget(nonce);
    }
  }
  #forgetOldest(): void {
    for (const nonce of this.#pending.keys()) {
      this.#forget(nonce);
      return;
    }
  }
  #forget(nonce: number): void {
    this.#pending.delete(nonce);
  }

  /** It has not read yet what waits in its socket. */
  get #hasJustResumed(): boolean {
    return this.#now - this.#stallEndMs < VERIFY_STEP_MS;
  }

  get #now(): number {
    return this.#deps.clock.nowMs();
  }

  #after(ms: number, task: () => void, slackMs = 0): Timer {
    const dueMs = this.#now + ms + slackMs;
    const run = (): void => {
      if (this.#isStopped) return;
      const nowMs = this.#now;
      if (nowMs - dueMs > STALL_MS) {
        if (nowMs - this.#stallEndMs > STALL_MS) this.#deps.awareness.adjust(1);
        // Timers run in the order they were due: what an earlier one counted is not counted again.
        this.#stalledMs += nowMs - Math.max(dueMs, this.#stallEndMs);
        this.#stallEndMs = nowMs;
      }
      task();
    };
    return this.#deps.timers.after(ms, run, slackMs);
  }
}

function nonceOf(bytes: Uint8Array): number {
  let nonce = 0;
  for (const byte of bytes) nonce = nonce * 256 + byte;
  return nonce;
}
