// The failure detector. It has two mechanisms, which use the same messages:
//
//   probe         one member per period, round-robin: a ping, then indirect pings through helpers (SWIM); without a reply it is suspected
//   verification  this member's own check: several pings and a stream; without any reply it is unreachable from here
//
// A probe only selects members to verify; only a verification marks a member down. If a member's
// own timers fire late, it was itself stalled (stopped, starved), so its missed replies prove
// nothing about others. A probe is then repeated, and a verification does not count the stalled
// time. A member that stalls repeatedly is starved. It sends fewer pings, because their cost would
// starve it and its neighbours further.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { Awareness } from "./awareness.ts";
import { type Message, NONCE_BYTES } from "./codec.ts";
import { FollowUps } from "./follow-ups.ts";
import { GRACE_MS } from "./heartbeats.ts";
import type { Member } from "./member.ts";
import type { MemberTable } from "./member-table.ts";
import type { Neighbours } from "./neighbours.ts";

export const PROBE_EVERY_MS = 200;
/** Probe interval while there is no news and neighbours monitor each other (neighbours.ts). */
const CALM_EVERY_MS = 10_000;
/** A config server's calm interval for a pool's only agent, which has no neighbour to monitor it. */
const ONLY_AGENT_EVERY_MS = 1_000;
/** Slack of the calm timer, so that it can share another wake-up. */
const CALM_SLACK_MS = 1_000;
/** The pool counts as calm this long after the last news. */
const CALM_AFTER_MS = 10_000;
/**
 * Probe interval until every member has been probed once. We do not accuse a member that never
 * replied to us.
 */
const GREET_EVERY_MS = 50;
/** Ping timeout for a member whose round-trip time is unknown. */
const FIRST_TIMEOUT_MS = 500;
const TIMEOUT_MIN_MS = 100;
const TIMEOUT_MAX_MS = 1_000;
/** Replies within this interval come from a single wake-up of the member. */
const TOGETHER_MS = 50;
/** Minimum time for indirect probes, after the ping has timed out. */
const INDIRECT_MS = 150;
const INDIRECT_MEMBERS = 3;
/**
 * Duration of a verification, with one ping per step and a stream at the second step. Long enough
 * for lost packets, and short enough to move traffic away in time.
 */
export const VERIFY_MS = 500;
const VERIFY_STEP_MS = 125;
/**
 * Limits how much longer an unhealthy member verifies, because its own stalls are already
 * subtracted.
 */
const VERIFY_FACTOR_MAX = 2;
/** A timer later than this means that this member was stalled. */
const STALL_MS = 150;
/** A starved member sends its pings this many times less often (Lifeguard's LHA-Probe). */
const STARVED_FACTOR = 3;
const PENDING_TTL_MS = 3_000;
const PENDING_MAX = 8_192;
const RELAYS_MAX = 256;

interface PendingPing {
  readonly member: Member;
  readonly sentMs: number;
  /** For an indirect probe that we run: the requester and its nonce. */
  readonly relay: { readonly by: Member; readonly nonce: number } | undefined;
  /** The timer that fires unless a reply arrives. */
  timeout: Timer | undefined;
  /**
   * The helper that received this nonce for an indirect probe. It can report only its own result.
   */
  readonly helper: Member | undefined;
  /** True for a scheduled probe, false for a ping caused by others' claims. */
  isScheduled: boolean;
}

export interface ProberDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly table: MemberTable;
  readonly awareness: Awareness;
  /** Their heartbeats detect most failures. */
  readonly neighbours: Pick<Neighbours, "requestMissing" | "areWatched" | "nextSilent">;
  randomBytes(count: number): Uint8Array;
  send(to: Member, message: Message): void;
  /** Sends over a stream. The reply is handled like any other. */
  sendByStream(to: Member, message: Message): void;
  /** Neither we nor the helpers got a reply, or our verification ended without one. */
  onSilent(member: Member): void;
  /** isUnreachable or isLeaving changed, or the member replied for the first time. */
  onSeen(member: Member): void;
  /** As in FollowUpsDeps. */
  onDead(member: Member): void;
  onUnconfirmed(member: Member): void;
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
  /** The end of this member's last stall, and the total duration of its stalls. */
  #stallEndMs = Number.NEGATIVE_INFINITY;
  #stalledMs = 0;
  /** When a helper last replied, which shows that our own network works. */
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
      onUnconfirmed: deps.onUnconfirmed,
    });
  }

  start(): void {
    if (!this.#deps.table.isLarge) this.#newsMs = this.#now;
    this.#probeNext();
  }

  /** Switches to the fast probe interval, because news travels with pings and more may follow. */
  hurry(): void {
    this.#newsMs = this.#now;
    if (this.#isStopped || this.#next?.isCalm !== true) return;
    this.#next.timer.cancel();
    this.#probeNext();
  }

  /** Resumes fast probing, because a new neighbour may not send heartbeats yet. */
  neighboursChanged(): void {
    if (this.#isStopped || this.#next?.isCalm !== true) return;
    this.#next.timer.cancel();
    const timer = this.#after(PROBE_EVERY_MS, () => this.#probeNext());
    this.#next = { timer, isCalm: false };
  }

  /**
   * Handles missed heartbeats like a ping that was sent when the heartbeat was due and got no
   * reply. A starved member begins with a single ping, because its neighbours are often starved too.
   */
  missed(member: Member): void {
    if (member.isUnreachable) return;
    if (this.#isStarved) {
      this.#probe(member);
      return;
    }
    const nowMs = this.#now;
    member.probedMs = nowMs;
    this.verify(member, Math.max(nowMs - GRACE_MS, member.repliedMs + 1));
    this.#probeIndirectly(member);
    this.#after(this.#timeoutOf(member), () => this.#evaluate(member, nowMs));
  }

  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Starts a verification, unless one is running or the member is already unreachable. `sinceMs` is
   * the time of an earlier ping without a reply.
   */
  verify(member: Member, sinceMs = this.#now): void {
    if (member.verifyingSinceMs !== undefined || member.isUnreachable) return;
    member.verifyingSinceMs = sinceMs;
    this.#verifyStep(member, { sinceMs, stalledMs: this.#stalledMs }, 0);
  }

  /**
   * Handles an ack, and returns the kind of ping that it matches, or undefined. No member can
   * influence when it gets a round-robin probe, whereas others' claims can trigger a verification.
   */
  onAck(nonce: number, from: Member, isLeaving: boolean): "scheduled" | "extra" | undefined {
    const pending = this.#pending.get(nonce);
    if (pending === undefined || pending.member !== from || pending.helper !== undefined)
      return undefined;
    this.#pending.delete(nonce);
    if (pending.timeout !== undefined) {
      pending.timeout.cancel();
      this.#deps.awareness.adjust(-1);
    }
    if (pending.relay !== undefined) {
      const { by, nonce } = pending.relay;
      this.#deps.send(by, { is: "relayed", nonce, from: this.#deps.table.self, to: from.name });
    }
    this.#recordReply(from, this.#now - pending.sentMs, isLeaving);
    return pending.isScheduled ? "scheduled" : "extra";
  }

  /** Handles a helper's result of one of our indirect probes. */
  onIndirectResult(nonce: number, helper: Member, to: Member, wasReached: boolean): void {
    const pending = this.#pending.get(nonce);
    if (pending?.member !== to || pending.helper !== helper) return;
    this.#pending.delete(nonce);
    this.#helperRepliedMs = this.#now;
    const wasSilent = to.isSilent;
    if (wasReached) to.relayedMs = this.#now;
    to.recordIndirectResult(helper.name, wasReached);
    if (to.isSilent !== wasSilent) this.#deps.onSeen(to);
  }

  /** Runs an indirect probe for another member. */
  probeFor(by: Member, to: Member, nonce: number): void {
    const { table, send } = this.#deps;
    const reportMiss = (): void =>
      send(by, { is: "no_response", nonce, from: table.self, to: to.name });
    // Thousands may send this request at once after a death, and this member has already verified
    // it.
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
    try {
      this.#probeAndSchedule();
    } catch (error) {
      // A bug in one probe must not end failure detection.
      this.#next = { timer: this.#after(PROBE_EVERY_MS, () => this.#probeNext()), isCalm: false };
      throw error;
    }
  }

  #probeAndSchedule(): void {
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
    const calmMs = table.hasOnlyAgent ? ONLY_AGENT_EVERY_MS : CALM_EVERY_MS;
    const everyMs =
      table.round === 0 || greeted.length > 0
        ? GREET_EVERY_MS
        : isCalm && silent === undefined
          ? calmMs
          : PROBE_EVERY_MS;
    const isResting = everyMs === calmMs;
    const afterMs = isResting || !this.#isStarved ? everyMs : STARVED_FACTOR * everyMs;
    const timer = this.#after(afterMs, () => this.#probeNext(), isResting ? CALM_SLACK_MS : 0);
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

  /**
   * Skips the verification of an unknown member, which could neither accuse it nor mark it down.
   * Its retries share the budget of unreachable members.
   */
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

  /**
   * Each helper gets its own nonce, so that it cannot reply for the member or for another helper.
   */
  #probeIndirectly(member: Member): void {
    const { table } = this.#deps;
    const { self: from, isSparse } = table;
    // Contacts shift with the member list, so a sparse table cannot wait until they have replied.
    const suits = (one: Member) =>
      one !== member && !one.isUnreachable && (isSparse ? !one.isGivenUp : one.hasReplied);
    const helpers = table.sample(INDIRECT_MEMBERS, suits);
    // A new member finds few helpers, because few have replied yet. It must still wait for a second
    // witness. A sparse table always has more members than it found.
    const awaitsMore =
      helpers.length < INDIRECT_MEMBERS && (isSparse || table.awaitsReplies(member));
    member.setHelperCount(awaitsMore ? INDIRECT_MEMBERS : helpers.length);
    for (const helper of helpers) {
      const nonce = this.#nonceFor(member, { helper });
      this.#deps.send(helper, { is: "ping_req", nonce, from, to: member.name });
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

  /** Repeats a probe after a stall, unless the member has been probed again meanwhile. */
  #probeAnew(member: Member, sentMs: number): void {
    this.verify(member);
    if (member.probedMs === sentMs) this.#probe(member);
  }

  /**
   * One step of a verification. `since` has the time of its first ping, and this member's total
   * stall time at that point.
   */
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
      // A verification confirms only an existing suspicion. A member that others can reach is not
      // accused.
      if (member.suspicion !== undefined) this.#deps.onSilent(member);
      this.followUps.scheduleRetries(member);
      return;
    }
    const stepsPerPing = this.#isStarved ? STARVED_FACTOR : 1;
    if (step % stepsPerPing === 0) this.#ping(member);
    if (step === stepsPerPing) this.#pingByStream(member);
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

  /**
   * Smooths the round-trip time: it falls quickly, rises slowly, and counts a burst of replies
   * once. A late reply usually means a busy or stopped member, which must not earn the timeout of a
   * distant one.
   */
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
      this.#pending.delete(nonce);
    }
  }
  #forgetOldest(): void {
    for (const nonce of this.#pending.keys()) {
      this.#pending.delete(nonce);
      return;
    }
  }
  /** This member has just resumed after a stall, and has not read its socket yet. */
  get #hasJustResumed(): boolean {
    return this.#now - this.#stallEndMs < VERIFY_STEP_MS;
  }

  get #isStarved(): boolean {
    return this.#deps.awareness.isStarved(this.#now);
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
        if (nowMs - this.#stallEndMs > STALL_MS) this.#deps.awareness.stalled(nowMs);
        // Timers run in due order, so the stall time that an earlier one counted is not counted
        // again.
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
