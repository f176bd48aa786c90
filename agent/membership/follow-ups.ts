// The prober's work on members that do not answer: asking again, and the steps that only large pools need (record 85).
//
// A rumour costs every member the same, and a pool has more slow hosts the larger it is. So in a large pool the suspicion stays with the
// accuser, which holds it and keeps asking. Only a death becomes a rumour.
import type { Member } from "./member.ts";
import { DENSE_POOL_MAX, type MemberTable } from "./member-table.ts";

export interface FollowUpsDeps {
  readonly table: MemberTable;
  nowMs(): number;
  /** A clock that stands still while this member is stalled. Undefined: it has just come back, and has not read its socket yet. */
  awakeMs(): number | undefined;
  after(ms: number, task: () => void): void;
  verify(member: Member): void;
  ping(member: Member): void;
  pingByStream(member: Member): void;
  probeIndirectly(member: Member): void;
  /** A held suspicion ran out: this member and its thirds got no answer. */
  onDead(member: Member): void;
}

/** An unreachable member is asked again this often; in large pools less, so that a sick host is not buried in questions. */
const RETRY_MS = 1_000;
const RETRY_MS_PER_MEMBER = 2;
/** For members that never answered this one, in a sparse table. A member that returns announces itself. */
const RETRY_MAX_MS = 600_000;
/** The pause grows by at least this for each further unreachable member. So all of them together cost about four questions a second at most. */
const RETRY_MS_PER_UNREACHABLE = 250;
/** A suspicion is held this long for each tenfold of DENSE_POOL_MAX: 1.2 s with 1,000 members, 3.2 s with 10,000. */
const SUSPICION_MS_PER_DECADE = 2_000;
/** A member that refuted its death so recently is flapping, and its next suspicion is held longer. */
const FLAP_MS = 300_000;
const FLAP_FACTOR = 4;
/** Finding a death and spreading it take up to 3 s more, and all callers must know of it within 8 s. */
const SUSPICION_MAX_MS = 4_800;
/** If thirds have not answered by then, the fault is this member's own. */
const HELPERS_MAX_MS = 2_500;
const REPROBE_MS = 550;
const INDIRECT_TRIES = 4;
/** Bounds the looks that rumours cause to 512 a second. */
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

  /** After a look without an answer: asks until the member answers. */
  scheduleRetries(member: Member): void {
    const sharedMs = this.#deps.table.isUnknown(member) ? this.#sharedMs(member) : 0;
    this.#schedule(member, Math.max(sharedMs, member.isGivenUp ? this.#steadyMs : RETRY_MS));
    if (this.#deps.table.isLarge) this.#confirm(member, INDIRECT_TRIES);
  }

  /** The member has answered. */
  reached(member: Member): void {
    this.#schedules.delete(member);
  }

  /** The member gave a sign of life: asks it now, if it is unreachable. At most once a second. */
  recheck(member: Member): void {
    const nowMs = this.#deps.nowMs();
    if (!member.isUnreachable || nowMs - member.probedMs < RETRY_MS) return;
    member.probedMs = nowMs;
    this.#deps.ping(member);
    this.#deps.pingByStream(member);
    this.#schedule(member, RETRY_MS);
  }

  /** Checks a rumour, now or as soon as the bound on looks allows. */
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

  /** Holds a suspicion of a member that is known as alive. Any answer ends it. */
  suspectLocally(member: Member): void {
    const { table, nowMs, awakeMs, after, ping, probeIndirectly, onDead } = this.#deps;
    if (member.known?.status !== "alive" || this.#suspected.has(member)) return;
    this.#suspected.add(member);
    member.clearIndirectResults();
    const sinceMs = nowMs();
    const factor = sinceMs - member.returnedMs < FLAP_MS ? FLAP_FACTOR : 1;
    const decades = Math.max(0, Math.log10(table.size / DENSE_POOL_MAX));
    const suspicionMs = Math.min(SUSPICION_MAX_MS, factor * SUSPICION_MS_PER_DECADE * decades);
    let firstAwakeMs: number | undefined;
    const step = (): void => {
      const atMs = awakeMs();
      firstAwakeMs ??= atMs;
      const elapsedMs = atMs === undefined ? Number.NaN : atMs - (firstAwakeMs ?? atMs);
      const hasReplied = Math.max(member.repliedMs, member.relayedMs) >= sinceMs;
      const isOver = hasReplied || member.known?.status !== "alive" || !table.has(member);
      const isDead = elapsedMs >= suspicionMs && member.isUnreachable && member.isMissedByOthers;
      if (isOver || isDead || (elapsedMs >= HELPERS_MAX_MS && !member.isMissedByOthers)) {
        this.#suspected.delete(member);
        if (!isOver && isDead) onDead(member);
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

  /** The pause that keeps all unreachable members within their budget. Members that fell silent together drift apart. */
  #sharedMs({ ringPosition }: Member): number {
    return RETRY_MS_PER_UNREACHABLE * (this.#schedules.size - 1) * (1 + ringPosition / 2 ** 32);
  }

  /** Replaces the member's schedule. Each pause is twice the last, up to a bound. */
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
    if (!member.hasReplied && !(table.isLarge && member.isSilent)) probeIndirectly(member);
    // It may have died again right after a refutation. Smaller pools hold too briefly for that: a partition would make a death every second.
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

  /** A member that never answered this one is lowered only if thirds miss it too (member.ts). */
  #confirm(member: Member, tries: number): void {
    if (tries === 0 || !member.isUnreachable || !member.isGivenUp || member.isSilent) return;
    this.#deps.probeIndirectly(member);
    this.#deps.after(REPROBE_MS, () => this.#confirm(member, tries - 1));
  }
}
