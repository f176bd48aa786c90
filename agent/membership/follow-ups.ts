// The prober's follow-up work on members that do not reply: retries with backoff, and the steps
// that only large pools need (docs/design/gossip.md).
//
// A rumour costs every member the same, and a larger pool has more slow hosts. In a large pool a
// suspicion therefore stays local to the accuser, which keeps probing. Only a death is gossiped.
import type { Member } from "./member.ts";
import { DENSE_POOL_MAX, type MemberTable } from "./member-table.ts";

export interface FollowUpsDeps {
  readonly table: MemberTable;
  nowMs(): number;
  /**
   * A clock that stops while this member is stalled. Undefined just after a stall, before the
   * socket has been read.
   */
  awakeMs(): number | undefined;
  after(ms: number, task: () => void): void;
  verify(member: Member): void;
  ping(member: Member): void;
  pingByStream(member: Member): void;
  probeIndirectly(member: Member): void;
  /** A local suspicion expired: neither this member nor its indirect probes got a reply. */
  onDead(member: Member): void;
  /** A local suspicion ended without a result, because too few helpers replied. */
  onUnconfirmed(member: Member): void;
}

/**
 * Retry interval for an unreachable member. It is longer in large pools, so that a sick host is not
 * flooded with probes.
 */
const RETRY_MS = 1_000;
const RETRY_MS_PER_MEMBER = 2;
/**
 * Longest retry interval, for members of a sparse table that never replied to this one. A member
 * that returns announces itself.
 */
const RETRY_MAX_MS = 600_000;
/**
 * The interval grows by at least this for each further unreachable member. Together they therefore
 * cost at most about four probes a second.
 */
const RETRY_MS_PER_UNREACHABLE = 250;
/**
 * A local suspicion lasts this long per tenfold of DENSE_POOL_MAX: 1.2 s with 1,000 members, 3.2 s
 * with 10,000.
 */
const SUSPICION_MS_PER_DECADE = 2_000;
/**
 * A member that refuted its death within this time is flapping, and its next suspicion lasts
 * longer.
 */
const FLAP_MS = 300_000;
const FLAP_FACTOR = 4;
/**
 * Detecting and spreading a death take up to 3 s more, and all clients must learn of it within 8 s.
 */
const SUSPICION_MAX_MS = 4_800;
/** If the helpers of indirect probes have not replied by then, the fault is this member's own. */
const HELPERS_MAX_MS = 2_500;
const REPROBE_MS = 550;
const INDIRECT_TRIES = 4;
/** Limits the verifications caused by rumours to 512 a second. */
const VERIFICATIONS_PER_WINDOW = 64;
const VERIFICATION_WINDOW_MS = 125;

export class FollowUps {
  readonly #deps: FollowUpsDeps;
  readonly #suspected = new Set<Member>();
  /** Identifies the newest schedule of each unreachable member. */
  readonly #schedules = new Map<Member, object>();
  readonly #rumoured = new Set<Member>();
  #verifications = 0;

  constructor(deps: FollowUpsDeps) {
    this.#deps = deps;
  }

  /** After a failed verification, retries until the member replies. */
  scheduleRetries(member: Member): void {
    const sharedMs = this.#deps.table.isUnknown(member) ? this.#sharedMs(member) : 0;
    this.#schedule(member, Math.max(sharedMs, member.isGivenUp ? this.#steadyMs : RETRY_MS));
    if (this.#deps.table.isLarge) this.#confirm(member, INDIRECT_TRIES);
  }

  /** Stops the retries, because the member has replied. */
  reached(member: Member): void {
    this.#schedules.delete(member);
  }

  /** Probes an unreachable member that showed a sign of life, at most once a second. */
  recheck(member: Member): void {
    const nowMs = this.#deps.nowMs();
    if (!member.isUnreachable || nowMs - member.probedMs < RETRY_MS) return;
    member.probedMs = nowMs;
    this.#deps.ping(member);
    this.#deps.pingByStream(member);
    this.#schedule(member, RETRY_MS);
  }

  /** Checks a rumour, as soon as the rate limit on verifications allows. */
  check(member: Member): void {
    if (this.#verifications >= VERIFICATIONS_PER_WINDOW) {
      this.#rumoured.add(member);
      return;
    }
    if (this.#verifications++ === 0)
      this.#deps.after(VERIFICATION_WINDOW_MS, () => this.#checkWaiting());
    if (member.isUnreachable) this.#confirm(member, INDIRECT_TRIES);
    else this.#deps.verify(member);
  }

  /** Starts a local suspicion of a member that is known as alive. Any reply ends it. */
  suspectLocally(member: Member): void {
    const { table, nowMs, awakeMs, after, ping, probeIndirectly, onDead, onUnconfirmed } =
      this.#deps;
    if (member.known?.status !== "alive" || this.#suspected.has(member)) return;
    this.#suspected.add(member);
    member.clearIndirectResults();
    const sinceMs = nowMs();
    const factor = sinceMs - member.returnedMs < FLAP_MS ? FLAP_FACTOR : 1;
    const decades = Math.max(0, Math.log10(table.size / DENSE_POOL_MAX));
    const suspicionMs = Math.min(SUSPICION_MAX_MS, factor * SUSPICION_MS_PER_DECADE * decades);
    let firstAwakeMs: number | undefined;
    const conclude = (isDead: boolean): void => (isDead ? onDead : onUnconfirmed)(member);
    const step = (): void => {
      const atMs = awakeMs();
      firstAwakeMs ??= atMs;
      const elapsedMs = atMs === undefined ? Number.NaN : atMs - (firstAwakeMs ?? atMs);
      const hasReplied = Math.max(member.repliedMs, member.relayedMs) >= sinceMs;
      const isOver = hasReplied || member.known?.status !== "alive" || !table.has(member);
      const isDead = elapsedMs >= suspicionMs && member.isUnreachable && member.isMissedByOthers;
      if (isOver || isDead || (elapsedMs >= HELPERS_MAX_MS && !member.isMissedByOthers)) {
        this.#suspected.delete(member);
        if (!isOver) conclude(isDead);
        return;
      }
      this.#deps.verify(member);
      ping(member);
      probeIndirectly(member);
      after(REPROBE_MS, step);
    };
    step();
  }

  get #steadyMs(): number {
    return Math.max(RETRY_MS, RETRY_MS_PER_MEMBER * this.#deps.table.size);
  }

  /**
   * The interval that keeps all unreachable members within their shared budget. Jitter separates
   * members that failed together.
   */
  #sharedMs({ ringPosition }: Member): number {
    return RETRY_MS_PER_UNREACHABLE * (this.#schedules.size - 1) * (1 + ringPosition / 2 ** 32);
  }

  /** Replaces the member's retry schedule. The interval doubles up to a limit. */
  #schedule(member: Member, firstMs: number): void {
    const { table, after } = this.#deps;
    const schedule = {};
    this.#schedules.set(member, schedule);
    const retryAfter = (pauseMs: number): void =>
      after(pauseMs, () => {
        if (this.#schedules.get(member) !== schedule) return;
        if (!member.isUnreachable || !table.has(member)) return void this.#schedules.delete(member);
        this.#retry(member);
        const aloneMs = table.isSparse && !member.hasReplied ? RETRY_MAX_MS : this.#steadyMs;
        retryAfter(Math.min(2 * pauseMs, Math.max(aloneMs, this.#sharedMs(member))));
      });
    retryAfter(firstMs);
  }

  #retry(member: Member): void {
    const { table, ping, pingByStream, probeIndirectly } = this.#deps;
    ping(member);
    pingByStream(member);
    const isConfirmed = table.isLarge && member.isSilent && !member.wasDown;
    if (!member.hasReplied && !isConfirmed) probeIndirectly(member);
    // The member may have died again right after a refutation. In smaller pools the suspicion is
    // too short for this: a partition would cause a death every second.
    if (table.size > DENSE_POOL_MAX) this.suspectLocally(member);
  }

  #checkWaiting(): void {
    this.#verifications = 0;
    for (const member of this.#rumoured) {
      if (this.#verifications >= VERIFICATIONS_PER_WINDOW) return;
      this.#rumoured.delete(member);
      if (this.#deps.table.has(member) && member.known?.status !== "alive") this.check(member);
    }
  }

  /**
   * Runs indirect probes. A member that never replied to this one is marked down only if helpers
   * cannot reach it either (member.ts).
   */
  #confirm(member: Member, tries: number): void {
    if (tries === 0 || !member.isUnreachable || !member.isGivenUp || member.isSilent) return;
    this.#deps.probeIndirectly(member);
    this.#deps.after(REPROBE_MS, () => this.#confirm(member, tries - 1));
  }
}
