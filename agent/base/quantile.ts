// Buckets and quantiles of histograms. `bounds` are ascending upper bounds, without +Inf.

/** No faster response makes an edge slow. */
export const SLOW_RESPONSE_MIN_MS = 50;

/** The index of the first bound that is at least `value`, or `bounds.length`. */
export function bucketIndex(bounds: readonly number[], value: number): number {
  let low = 0;
  let high = bounds.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (value > (bounds[middle] as number)) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * Returns the harmonic mean of the bucket's bounds, which has the smallest relative error: 11.5 % if
 * they differ by a factor of 1.26. Interpolation doubles that when all values are alike.
 * `counts` has one entry for each bound, and may have one more for larger values, which count as the
 * last bound. `q` is from 0 to 1. Undefined: the histogram is empty.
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
    if (inside > 0 && inside >= rank)
      return i === 0 ? upper / 2 : (2 * lower * upper) / (lower + upper);
    rank -= inside;
    lower = upper;
  }
  return lower;
}

/** Sums of fractional counts leave rounding errors. */
const EPSILON = 1e-3;
