// This member's record of another member: the pool's claim about it (status, incarnation), and this
// member's own observations.
import type { Status } from "./claim.ts";
import { ringHash } from "./neighbour-order.ts";
import type { WallReading } from "./pool-clock.ts";
import type { MemberAddress } from "./roster.ts";
import type { Suspicion } from "./suspicion.ts";

export interface MemberView extends MemberAddress {
  /** `unknown`: there is no claim about it yet. */
  readonly status: Status | "unknown";
  readonly incarnation: number;
  readonly sinceMs: number;
  /** By this member's own observation, no traffic should go there. */
  readonly isDown: boolean;
  /** The member announced that it is shutting down, or that its clock is wrong. */
  readonly isLeaving: boolean;
  readonly rttMs: number | undefined;
  /** Offset of its wall clock from the pool's. Undefined if it never reported one. */
  readonly clockAheadMs: number | undefined;
}

/** Number of helpers whose indirect probes must fail. One is enough if the pool has only one. */
const MISSED_BY = 2;
const NO_ONE: readonly string[] = [];

export class Member {
  readonly name: string;
  /** Position in the ring of neighbours. */
  readonly ringPosition: number;
  address: string;
  port: number;
  generation: string | undefined;
  /** The winning claim about it. Undefined if there is none yet. */
  known: { status: Status; incarnation: number; sinceMs: number } | undefined;
  suspicion: Suspicion | undefined;
  /** When it last replied to one of our pings. */
  repliedMs = Number.NEGATIVE_INFINITY;
  /** When a helper last reported a reply from it. */
  relayedMs = Number.NEGATIVE_INFINITY;
  /** The helpers whose indirect probes failed. */
  #missedBy: readonly string[] = NO_ONE;
  #missedByMin = MISSED_BY;
  #isMissedByOthers = false;
  /** When it was last probed on schedule. */
  probedMs = Number.NEGATIVE_INFINITY;
  rttMs: number | undefined;
  /** It did not reply during a whole verification, by datagram or by stream. */
  isUnreachable = false;
  /** It was down when the previous process ended, and no helper has reached it since. */
  wasDown = false;
  /** It announced that in a reply to us. */
  isLeaving = false;
  /** Start time of the running verification, if any. */
  verifyingSinceMs: number | undefined;
  /** Its latest wall clock reading. */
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

  /**
   * Gossip alone never marks a member down: it must fail to reply to us. A member that never
   * replied to us may be behind a firewall. It must then also be declared dead, and be unreachable
   * for several helpers that we chose, because one helper may lie.
   */
  get isDown(): boolean {
    return this.isLeaving || this.isSilent;
  }

  get isSilent(): boolean {
    const isConfirmed = this.wasDown || (this.isGivenUp && this.isMissedByOthers);
    return this.isUnreachable && (this.hasReplied || isConfirmed);
  }

  get isGivenUp(): boolean {
    return this.known?.status === "dead" || this.known?.status === "left";
  }

  get isMissedByOthers(): boolean {
    return this.#isMissedByOthers;
  }

  /**
   * Sets the quorum for the next indirect probe. This must not change `isDown`, because the prober
   * reports a change only after a reply.
   */
  setHelperCount(helpers: number): void {
    this.#missedByMin = Math.max(1, Math.min(MISSED_BY, helpers));
  }

  /** Counts one helper's result. A quorum holds until a helper reaches the member. */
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
    this.wasDown = false;
  }

  /** `poolMs`: see PoolClock. */
  view(poolMs: number): MemberView {
    const { name, address, port, known, isDown, isLeaving, rttMs, wall } = this;
    return {
      name,
      address,
      port,
      status: known?.status ?? "unknown",
      incarnation: known?.incarnation ?? 0,
      sinceMs: known?.sinceMs ?? 0,
      isDown,
      isLeaving,
      rttMs,
      clockAheadMs: wall === undefined ? undefined : wall.wallMs - wall.atMs - poolMs,
    };
  }

  /** Returns true if the address is new. This member's own observations are then cleared. */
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
