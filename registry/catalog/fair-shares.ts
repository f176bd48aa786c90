// Divides a limited resource so that one large demand cannot starve the small ones (max-min
// fairness). Pure.

/** The share of each demand, in the same order. Small demands are met in full, and the large ones divide the rest evenly. */
export function fairShares(demands: readonly number[], total: number): number[] {
  const shares = demands.map(() => 0);
  const smallestFirst = [...demands.entries()].sort(([, a], [, b]) => a - b);
  let left = Math.max(0, total);
  for (const [served, [index, demand]] of smallestFirst.entries()) {
    const share = Math.min(demand, Math.ceil(left / (demands.length - served)));
    shares[index] = share;
    left -= share;
  }
  return shares;
}
