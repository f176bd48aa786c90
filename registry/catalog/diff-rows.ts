// Compares two versions of a list whose unchanged rows are the same objects. Pure.

/** The rows that only one version has. Those at the same distance from an end need no lookup. */
export function diffRows<T>(before: readonly T[], after: readonly T[]): { gone: T[]; added: T[] } {
  const gone = new Set<T>();
  const added = new Set<T>();
  let oldEnd = before.length;
  let newEnd = after.length;
  while (oldEnd > 0 && newEnd > 0 && before[oldEnd - 1] === after[newEnd - 1]) {
    oldEnd--;
    newEnd--;
  }
  const isPaired = (at: number) => at < oldEnd && at < newEnd && before[at] === after[at];
  for (let at = 0; at < oldEnd; at++) if (!isPaired(at)) gone.add(before[at] as T);
  for (let at = 0; at < newEnd; at++)
    if (!isPaired(at) && !gone.delete(after[at] as T)) added.add(after[at] as T);
  return { gone: [...gone], added: [...added] };
}
