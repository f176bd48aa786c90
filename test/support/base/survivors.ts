// Finds out whether the garbage collector frees some objects.

/** The collector scans the stack conservatively, so this many dead objects can survive. */
export const SURVIVORS_MAX = 5;

export async function collectWeakTargets(): Promise<void> {
  await new Promise(setImmediate); // a WeakRef holds its target until the task ends
  Bun.gc(true);
}

export const countAlive = (references: readonly WeakRef<object>[]): number =>
  references.filter((reference) => reference.deref() !== undefined).length;

export async function countSurvivors(references: readonly WeakRef<object>[]): Promise<number> {
  await collectWeakTargets();
  return countAlive(references);
}
