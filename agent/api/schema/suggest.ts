// Finds a "did you mean ...?" suggestion for a misspelt name.

/**
 * Returns the candidate closest to `word` by edit distance, or undefined if none is close enough
 * for a typo.
 */
export function suggest(word: string, candidates: readonly string[]): string | undefined {
  const wanted = fold(word);
  if (wanted.length > 64) return undefined;
  let best: string | undefined;
  // Allows edits in half of a short word, and at most three: `sepc` suggests `spec`, but `foo` does
  // not suggest `tcp`.
  let bestDistance = Math.min(3, Math.floor(wanted.length / 2)) + 1;
  for (const candidate of candidates) {
    const known = fold(candidate);
    // The same stem with another ending is close: `retry` for `retries`, `match` for `matches`.
    // It ranks behind a single typo, so `workloadz` means `workload`, not `workloadentry`.
    const isStem = wanted.length >= 4 && known.startsWith(wanted.slice(0, -1));
    const distance = Math.min(isStem ? 1.5 : Infinity, editDistance(wanted, known, bestDistance));
    if (distance < bestDistance) {
      best = candidate;
      bestDistance = distance;
    }
  }
  return best;
}

/** Ignores case and separators, so `port_level_mtls` equals `portlevelmtls`. */
const fold = (word: string): string => word.toLowerCase().replaceAll(/[-_]/g, "");

/** Levenshtein distance, computed with two rows. Stops as soon as it must reach `limit`. */
function editDistance(a: string, b: string, limit: number): number {
  if (Math.abs(a.length - b.length) >= limit) return limit;
  let previous = Array.from({ length: b.length + 1 }, (_, i) => i);
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    for (let j = 1; j <= b.length; j++) {
      const substitution = (previous[j - 1] ?? 0) + (a[i - 1] === b[j - 1] ? 0 : 1);
      row.push(Math.min((previous[j] ?? 0) + 1, (row[j - 1] ?? 0) + 1, substitution));
    }
    if (Math.min(...row) >= limit) return limit;
    previous = row;
  }
  return previous[b.length] ?? 0;
}
