// Counts the work of matching requests against routes and policies (ADR 102). A step takes up to
// about 40 ns: one comparison, or one instruction of a regex at one position.
//
// Rule: code whose cost grows with the configuration counts its steps here. The routing queue then
// bounds the steps of one loop iteration.

/** The steps of this thread so far. */
export const matchingSteps = { total: 0 };

export const CHARS_PER_STEP = 64;

/** The steps to compare, search or copy a text once. */
export const stepsToRead = (text: string | undefined): number =>
  1 + Math.floor((text?.length ?? 0) / CHARS_PER_STEP);
