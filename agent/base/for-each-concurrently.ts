// Asynchronous work on a list, with bounded concurrency.

/** Runs `run` for each item, at most `concurrentMax` at a time. Rejects with the first failure. */
export async function forEachConcurrently<T>(
  concurrentMax: number,
  items: readonly T[],
  run: (item: T) => Promise<void>,
): Promise<void> {
  const left = items.values();
  const worker = async (): Promise<void> => {
    for (const item of left) await run(item);
  };
  await Promise.all(Array.from({ length: Math.min(concurrentMax, items.length) }, worker));
}
