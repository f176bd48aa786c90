// Quantiles of histograms.

/**
 * Interpolates within a bucket, like Prometheus' histogram_quantile. `counts` has one entry for each
 * upper bound, and may have one more for larger values, which count as the last bound. `q` is from 0
 * to 1. Undefined: the histogram is empty.
 */
export function histogramQuantile(
  bounds: readonly number[],
  counts: ArrayLike<number>,
  q: number,
): number | undefined {
  let all = 0;
  for (let i = 0; i <= bounds.length; i++) all += counts[i] ?? 0;
  if (all < EPSILON) return undefined;
  let rank = q * all;
  let lower = 0;
  for (const [i, upper] of bounds.entries()) {
    const inside = counts[i] ?? 0;
    if (inside > 0 && inside >= rank) return lower + (upper - lower) * (rank / inside);
    rank -= inside;
    lower = upper;
  }
  return lower;
}

/** Sums of fractional counts leave rounding errors. */
const EPSILON = 1e-3;
