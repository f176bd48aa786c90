// The rule for "this change does harm" of staged changes, Rollouts, `adopt` and canary upgrades
// (docs/design/safe-changes.md). A share of bad calls is worse if its rise is large, and unlikely
// by chance. Pure, and it allocates nothing. Each caller chooses its samples, and what counts as
// bad.

/** Counts may be fractional. `bad` is at most `calls`. */
export interface CallCounts {
  readonly calls: number;
  readonly bad: number;
}

export interface Criteria {
  /** The least rise of the share of bad calls, from 0 to 1. */
  readonly tolerance: number;
  /** The least G statistic. See CONFIDENCE. */
  readonly confidence: number;
  /** Fewer bad calls may be one brief incident. */
  readonly badMin: number;
  /**
   * For comparisons that repeat without end. The rise must be proven to exceed the tolerance, or
   * chance would at some time reject a change that is within it.
   */
  readonly isSequential: boolean;
}

/** G statistics. Chance reaches them in 1 of 80, of 1,300, of 260,000 and of 2 million tests. */
export const CONFIDENCE = { possible: 5, likely: 10, certain: 20, sequential: 24 } as const;

export const DEFAULT_CRITERIA: Criteria = {
  tolerance: 0.01,
  confidence: CONFIDENCE.certain,
  badMin: 3,
  isSequential: false,
};

/** Replaces a baseline that was not measured. */
export const ASSUMED_BASELINE: CallCounts = { calls: 1_000, bad: 0 };

/** `not_worse` is no evidence of health: an empty sample gets it too. */
export type Comparison = "worse" | "inconclusive" | "not_worse";

/** The one-sided G-test of two proportions (Sokal and Rohlf, Biometry, chapter 17). */
export function compareSamples(
  baseline: CallCounts,
  { calls, bad }: CallCounts,
  { tolerance, confidence, badMin, isSequential } = DEFAULT_CRITERIA,
): Comparison {
  if (bad < badMin) return "not_worse";
  const share = bad / calls;
  const usual = baseline.bad / baseline.calls;
  if (!(share - usual >= tolerance)) return "not_worse";
  const expected = isSequential ? usual + tolerance : usual;
  const pooled = (bad + expected * baseline.calls) / (calls + baseline.calls);
  const g = 2 * (calls * divergence(share, pooled) + baseline.calls * divergence(expected, pooled));
  if (g >= confidence) return "worse";
  return g > CONFIDENCE.possible ? "inconclusive" : "not_worse";
}

const term = (p: number, q: number): number => (p > 0 && q > 0 ? p * Math.log(p / q) : 0);
const divergence = (p: number, q: number): number => term(p, q) + term(1 - p, 1 - q);
