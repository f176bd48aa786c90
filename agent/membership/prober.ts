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
import { SECOND_LOOK_MS } from "./heartbeats.ts";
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
export const LOOK_MS = 500;
const LOOK_STEP_MS = 125;
/** How many times longer a member that is not well itself looks: it counts its own absence already. */
const LOOK_FACTOR_MAX = 2;
/** A timer that is later than this says that we were away. */
const STALL_MS = 150;
const ASKED_FOR_MS = 3_000;
const ASKED_MAX = 8_192;
const RELAYS_MAX = 256;

interface Asked {
  readonly member: Member;
  readonly sentMs: number;
  /** Whom to tell. */
  readonly relay: { readonly by: Member; readonly nonce: number } | undefined;
  /** What is due unless it is answered. */
  patience: Timer | undefined;
  /** The nonce was told to this third, which is to look for us. It answers for nobody but itself. */
  readonly third: Member | undefined;
  /** It was the member's turn; otherwise it was asked because of what others say of it. */
  isInTurn: boolean;
}

export interface ProberDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly table: MemberTable;
  readonly awareness: Awareness;
  /** Whose heartbeats tell most of it. */
  readonly neighbours: Pick<Neighbours, "ask" | "areWatched" | "nextSilent">;
  randomBytes(count: number): Uint8Array;
  say(to: Member, message: Message): void;
  /** The same by stream; the answer comes as any other. */
  sayByStream(to: Member, message: Message): void;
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
  readonly #asked = new Map<number, Asked>();
  #relays = 0;
  #isStopped = false;
  #newsMs = Number.NEGATIVE_INFINITY;
  #next: { readonly timer: Timer; readonly isCalm: boolean } | undefined;
  #askedInTurnMs = Number.NEGATIVE_INFINITY;
  /** When this member was last found to have been away, and for how long in all. */
  #awayMs = Number.NEGATIVE_INFINITY;
  #awayForMs = 0;
  /** When an asked third last said anything: our own network works then. */
  #thirdHeardMs = Number.NEGATIVE_INFINITY;

  constructor(deps: ProberDeps) {
    this.#deps = deps;
    this.followUps = new FollowUps({
      table: deps.table,
      nowMs: () => this.#now,
      awakeMs: () => (this.#isJustBack ? undefined : this.#now - this.#awayForMs),
      after: (ms, task) => this.#after(ms, task),
      look: (member) => this.look(member),
      ping: (member) => this.#ping(member),
      pingByStream: (member) => this.#pingByStream(member),
      askOthers: (member) => this.#askOthers(member),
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
    this.look(member, Math.max(nowMs - SECOND_LOOK_MS, member.heardMs + 1));
    this.#askOthers(member);
    this.#after(this.#timeoutOf(member), () => this.#judge(member, nowMs));
  }

  stop(): void {
    this.#isStopped = true;
  }

  /** Starts a look, unless one is under way or its result is known. `sinceMs`: of a ping that nobody answered so far. */
  look(member: Member, sinceMs = this.#now): void {
    if (member.lookSinceMs !== undefined || member.isUnreachable) return;
    member.lookSinceMs = sinceMs;
    this.#lookOn(member, { sinceMs, awayForMs: this.#awayForMs }, 0);
  }

  /** Which question of ours it answers; undefined: none. A member decides when it is asked in its turn as little as any other; a look
   *  follows what others say of it. */
  answered(nonce: number, from: Member, isLeaving: boolean): "in_turn" | "look" | undefined {
    const asked = this.#asked.get(nonce);
    if (asked === undefined || asked.member !== from || asked.third !== undefined) return undefined;
    this.#forget(nonce);
    if (asked.patience !== undefined) {
      asked.patience.cancel();
      this.#deps.awareness.note(-1);
    }
    if (asked.relay !== undefined) {
      const { by, nonce } = asked.relay;
      this.#deps.say(by, { is: "relayed", nonce, from: this.#deps.table.self, to: from.name });
    }
    this.#heard(from, this.#now - asked.sentMs, isLeaving);
    return asked.isInTurn ? "in_turn" : "look";
  }

  /** A third got an answer, or none, for a question of ours. */
  thirdAnswered(nonce: number, third: Member, to: Member, hasAnswer: boolean): void {
    const asked = this.#asked.get(nonce);
    if (asked?.member !== to || asked.third !== third) return;
    this.#forget(nonce);
    this.#thirdHeardMs = this.#now;
    const wasSilent = to.isSilent;
    if (hasAnswer) to.relayedMs = this.#now;
    to.noteThird(third.name, hasAnswer);
    if (to.isSilent !== wasSilent) this.#deps.onSeen(to);
  }

  /** Somebody asks us to ask. */
  askFor(by: Member, to: Member, nonce: number): void {
    const { table, say } = this.#deps;
    const tellMiss = (): void => say(by, { is: "no_answer", nonce, from: table.self, to: to.name });
    // Thousands may ask at once after a death, and this member has looked already.
    if (table.isLarge && to.isUnreachable && to.isGivenUp) tellMiss();
    else if (this.#relays < RELAYS_MAX) {
      this.#relays++;
      const sentMs = this.#now;
      this.#ping(to, { by, nonce });
      this.#after(this.#timeoutOf(to), () => {
        this.#relays--;
        if (to.heardMs < sentMs) tellMiss();
      });
    }
  }

  #probeNext(): void {
    this.#sweep();
    const { table, neighbours } = this.#deps;
    const nowMs = this.#now;
    neighbours.ask();
    const isQuiet = nowMs - this.#newsMs > CALM_AFTER_MS;
    const isCalm = neighbours.areWatched && table.round > 0 && isQuiet;
    const silent = isCalm ? neighbours.nextSilent : undefined;
    const greeted = table.takeUngreeted();
    for (const member of greeted) this.#probe(member);
    if (greeted.length === 0) this.#probeInTurnOr(silent);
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

  #probeInTurnOr(silent: Member | undefined): void {
    const nowMs = this.#now;
    const isInTurn = silent === undefined || nowMs - this.#askedInTurnMs >= CALM_EVERY_MS;
    const member = isInTurn ? this.#deps.table.next() : silent;
    if (isInTurn) this.#askedInTurnMs = nowMs;
    if (member !== undefined) this.#probe(member);
  }

  #probe(member: Member): void {
    const sentMs = this.#now;
    member.probedMs = sentMs;
    const asked = this.#asked.get(this.#ping(member));
    const timeoutMs = this.#timeoutOf(member);
    const patience = this.#after(timeoutMs, () => {
      if (asked !== undefined) asked.patience = undefined;
      if (member.heardMs >= sentMs) this.#deps.awareness.note(-1);
      else if (this.#deps.table.isStranger(member)) this.#putOff(member);
      else if (this.#awayMs >= sentMs) this.#probeAnew(member, sentMs);
      else this.#probeByOthers(member, { sentMs, timeoutMs });
    });
    if (asked === undefined) return;
    asked.patience = patience;
    asked.isInTurn = true;
  }

  /** A look at a stranger could neither accuse nor lower it. So its further questions share the budget of unreachable members. */
  #putOff(member: Member): void {
    member.isUnreachable = true;
    this.followUps.lookAgain(member);
  }

  #probeByOthers(
    member: Member,
    { sentMs, timeoutMs }: { sentMs: number; timeoutMs: number },
  ): void {
    this.look(member, sentMs);
    this.#askOthers(member);
    this.#after(Math.max(INDIRECT_MS, timeoutMs), () => this.#judge(member, sentMs));
  }

  /** Each third has a nonce of its own, so that none can answer for the member, or for another third. */
  #askOthers(member: Member): void {
    const { table } = this.#deps;
    const { self: from, isSparse } = table;
    // Contacts shift with the member list, so a sparse table cannot wait until it has heard them.
    const suits = (one: Member) =>
      one !== member && !one.isUnreachable && (isSparse ? !one.isGivenUp : one.wasHeard);
    const thirds = table.sample(INDIRECT_MEMBERS, suits);
    // A young member finds few thirds, because it has heard few. It must wait for a second witness.
    const awaitsMore = thirds.length < INDIRECT_MEMBERS && table.awaitsAnswers(member);
    member.askedBy(awaitsMore ? INDIRECT_MEMBERS : thirds.length);
    for (const third of thirds) {
      const nonce = this.#nonceFor(member, { third });
      this.#deps.say(third, { is: "ping_for_me", nonce, from, to: member.name });
    }
  }

  #judge(member: Member, sentMs: number): void {
    const { awareness } = this.#deps;
    if (member.heardMs >= sentMs) awareness.note(-1);
    else if (this.#awayMs >= sentMs) this.#probeAnew(member, sentMs);
    else if (member.relayedMs < sentMs) {
      if (this.#thirdHeardMs < sentMs) awareness.note(1);
      this.#deps.onSilent(member);
    }
  }

  /** Unless its turn came again meanwhile. */
  #probeAnew(member: Member, sentMs: number): void {
    this.look(member);
    if (member.probedMs === sentMs) this.#probe(member);
  }

  /** `since`: the first question, and how long this member had been away by then. */
  #lookOn(member: Member, since: { sinceMs: number; awayForMs: number }, step: number): void {
    if (member.heardMs >= since.sinceMs) {
      member.lookSinceMs = undefined;
      return;
    }
    const factor = Math.min(this.#deps.awareness.scale(1), LOOK_FACTOR_MAX);
    const patienceMs = factor * LOOK_MS + 2 * (member.rttMs ?? 0);
    const awakeMs = this.#now - since.sinceMs - (this.#awayForMs - since.awayForMs);
    if (awakeMs >= patienceMs && !this.#isJustBack) {
      member.lookSinceMs = undefined;
      member.isUnreachable = true;
      this.#deps.onSeen(member);
      // Whoever looked because somebody else suspects it confirms that; one that others reach is not accused.
      if (member.suspicion !== undefined) this.#deps.onSilent(member);
      this.followUps.lookAgain(member);
      return;
    }
    this.#ping(member);
    if (step === 1) this.#pingByStream(member);
    this.#after(LOOK_STEP_MS, () => this.#lookOn(member, since, step + 1));
  }

  #heard(member: Member, rttMs: number, isLeaving: boolean): void {
    const isNews = !member.wasHeard || member.isUnreachable || member.isLeaving !== isLeaving;
    member.rttMs = this.#smoothed(member, rttMs);
    member.heardMs = this.#now;
    member.isUnreachable = false;
    this.followUps.reached(member);
    member.isLeaving = isLeaving;
    if (isNews) this.#deps.onSeen(member);
  }

  /** Down at once, up slowly, and once for answers that come together: what answers late was mostly busy or stopped, and must not be
   *  waited for as if it were far away. */
  #smoothed(member: Member, rttMs: number): number {
    const { rttMs: before, heardMs } = member;
    if (before === undefined) return rttMs;
    if (rttMs < before) return (before + rttMs) / 2;
    if (this.#now - heardMs < TOGETHER_MS) return before;
    return before + (Math.min(rttMs, this.#timeoutOf(member)) - before) / 8;
  }

  #ping(member: Member, relay?: Asked["relay"]): number {
    const message = this.#question(member, relay);
    this.#deps.say(member, message);
    return message.nonce;
  }

  #pingByStream(member: Member): void {
    this.#deps.sayByStream(member, this.#question(member, undefined));
  }

  #question(member: Member, relay: Asked["relay"]): Extract<Message, { is: "ping" }> {
    const nonce = this.#nonceFor(member, { relay });
    return { is: "ping", nonce, from: this.#deps.table.self, to: member.name };
  }

  #nonceFor(member: Member, { relay, third }: Partial<Pick<Asked, "relay" | "third">>): number {
    if (this.#asked.size >= ASKED_MAX) this.#forgetOldest();
    const nonce = nonceOf(this.#deps.randomBytes(NONCE_BYTES));
    this.#asked.set(nonce, {
      member,
      sentMs: this.#now,
      relay,
      third,
      patience: undefined,
      isInTurn: false,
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
    const overdueMs = this.#now - ASKED_FOR_MS;
    for (const [nonce, { sentMs }] of this.#asked) {
      if (sentMs > overdueMs) break;
      this.#forget(nonce);
    }
  }
  #forgetOldest(): void {
    for (const nonce of this.#asked.keys()) {
      this.#forget(nonce);
      return;
    }
  }
  #forget(nonce: number): void {
    this.#asked.delete(nonce);
  }

  /** It has not read yet what waits in its socket. */
  get #isJustBack(): boolean {
    return this.#now - this.#awayMs < LOOK_STEP_MS;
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
        if (nowMs - this.#awayMs > STALL_MS) this.#deps.awareness.note(1);
        // Timers run in the order they were due: what an earlier one counted is not counted again.
        this.#awayForMs += nowMs - Math.max(dueMs, this.#awayMs);
        this.#awayMs = nowMs;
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
