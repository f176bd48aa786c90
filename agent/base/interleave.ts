/** The first item of each list, then the second of each, and so on. A cut of the result then spares the short lists. */
export function interleave<T>(lists: Iterable<readonly T[]>): T[] {
  const rounds: T[][] = [];
  for (const list of lists)
    list.forEach((item, i) => {
      rounds[i] ??= [];
      rounds[i].push(item);
    });
  return rounds.flat();
}
