// This member's record of another one: the pool's claim about it (status, incarnation), and what this member saw itself.
import type { Status } from "./claim.ts";
import type { WallReading } from "./pool-clock.ts";
import { ringHash } from "./ring-hash.ts";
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
const NO_ONE: readonly string[] = [];

export class Member {
  readonly name: string;
  /** In the ring of neighbours. */
  readonly ringPosition: number;
  address: string;
  port: number;
  generation: string | undefined;
  /** Undefined: nothing was heard of it yet, good or bad. */
  known: { status: Status; incarnation: number; sinceMs: number } | undefined;
  suspicion: Suspicion | undefined;
  /** When it last answered a question of ours. */
  repliedMs = Number.NEGATIVE_INFINITY;
  /** When somebody else last said that it answered him. */
  relayedMs = Number.NEGATIVE_INFINITY;
  /** Others that asked it for us in vain. */
  #missedBy: readonly string[] = NO_ONE;
  #missedByMin = MISSED_BY;
  #isMissedByOthers = false;
  /** When it was last asked in its turn. */
  probedMs = Number.NEGATIVE_INFINITY;
  rttMs: number | undefined;
  /** It failed to answer us for as long as a look takes, by datagram and by stream. */
  isUnreachable = false;
  /** It said so itself, in an answer to us. */
  isLeaving = false;
  /** A look is under way since. */
  verifyingSinceMs: number | undefined;
  /** What its clock said last. */
  wall: WallReading | undefined;
  /** When it last refuted its death. */
  returnedMs = Number.NEGATIVE_INFINITY;
  /** Sweeps of the table since this record was last used. */
  idleSweeps = 0;

  constructor({ name, address, port, generation }: MemberAddress) {
    this.name = name;
    this.ringPosition = ringHash(name);
    this.address = address;
    this.port = port;
    this.generation = generation;
  }

  get hasReplied(): boolean {
    return this.repliedMs > Number.NEGATIVE_INFINITY;
  }

  /** Gossip alone lowers nobody: what counts is that it does not answer us. A member that never answered us may be behind a firewall.
   *  It must be called dead as well, and several others, which we asked ourselves, must miss it too: one of them may lie. */
  get isDown(): boolean {
    return this.isLeaving || this.isSilent;
  }

  get isSilent(): boolean {
    return this.isUnreachable && (this.hasReplied || (this.isGivenUp && this.isMissedByOthers));
  }

  get isGivenUp(): boolean {
    return this.known?.status === "dead" || this.known?.status === "left";
  }

  get isMissedByOthers(): boolean {
    return this.#isMissedByOthers;
  }

  /** Sets the quorum for the next answers of thirds. It must not change `isDown`: the prober reports a change only after an answer. */
  setHelperCount(helpers: number): void {
    this.#missedByMin = Math.max(1, Math.min(MISSED_BY, helpers));
  }

  /** Counts one third's answer. A quorum holds until a third reaches the member. */
  recordIndirectResult(helper: string, wasReached: boolean): void {
    if (wasReached) {
      this.clearIndirectResults();
      return;
    }
    if (this.#missedBy.length < MISSED_BY && !this.#missedBy.includes(helper))
      this.#missedBy = [...this.#missedBy, helper];
    this.#isMissedByOthers ||= this.#missedBy.length >= this.#missedByMin;
  }

  clearIndirectResults(): void {
    this.#missedBy = NO_ONE;
    this.#isMissedByOthers = false;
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

  /** True: the address is new, so this member's own observations are cleared. */
  moveTo({ address, port, generation }: MemberAddress): boolean {
    this.generation ??= generation;
    if (address === this.address && port === this.port) return false;
    this.address = address;
    this.port = port;
    this.repliedMs = Number.NEGATIVE_INFINITY;
    this.rttMs = undefined;
    this.isUnreachable = false;
    this.isLeaving = false;
    this.clearIndirectResults();
    return true;
  }
}
