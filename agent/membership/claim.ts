// Claims about a member's status, and which of two claims wins (SWIM, Das, Gupta, Motivala 2002,
// 4.2). Only the member itself raises its incarnation, so only it can refute an accusation.

/** `left`: the member announced its departure, or another member claims that it did. */
export type Status = "alive" | "suspect" | "dead" | "left";
export const STATUSES: readonly Status[] = ["alive", "suspect", "dead", "left"];

export interface Claim {
  readonly name: string;
  readonly status: Status;
  readonly incarnation: number;
  /** The claim's author. Distinct accusers shorten a suspicion (Lifeguard). */
  readonly by: string;
}

/** Enough for a member that refutes once a second for its whole life. */
export const INCARNATION_MAX = 2 ** 32 - 1;

const RANK: Record<Status, number> = { alive: 0, suspect: 1, dead: 2, left: 2 };

/**
 * Whether the claim supersedes the known state. `known` is undefined for a member with no claim
 * yet.
 */
export function overrides(
  claim: Pick<Claim, "status" | "incarnation">,
  known: { readonly status: Status; readonly incarnation: number } | undefined,
): boolean {
  if (known === undefined) return true;
  if (claim.incarnation !== known.incarnation) return claim.incarnation > known.incarnation;
  return RANK[claim.status] > RANK[known.status];
}
