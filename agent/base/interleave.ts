// A round-robin merge of lists.

/**
 * Merges lists round-robin: the first item of each, then the second, and so on. Truncating the
 * result then spares the short lists.
 */
export function interleave<T>(lists: Iterable<readonly T[]>): T[] {
  const rounds: T[][] = [];
  for (const list of lists)
    list.forEach((item, i) => {
      rounds[i] ??= [];
      rounds[i].push(item);
    });
  return rounds.flat();
}
