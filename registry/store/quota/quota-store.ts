// Storage for the use of mesh-wide rate limits: one head and numbered segments, which change
// together. It is separate from the mesh's state, because its writes must not create versions.

export interface QuotaWrite {
  /** The head's revision that the writer has last read or written. */
  readonly expectRevision: number;
  readonly head: string;
  readonly put: readonly [id: number, text: string] | undefined;
  readonly remove: readonly number[];
}

/** Every method rejects if the store is unavailable. */
export interface QuotaStore {
  /** True if several servers can use the store at once. */
  readonly isShared: boolean;
  /** The revision is 0 before the first write. */
  readHead(): Promise<{ readonly text: string | undefined; readonly revision: number }>;
  readSegments(): Promise<ReadonlyMap<number, string>>;
  /** Atomic and durable. Returns the new revision, or undefined if the head has another revision. */
  write(change: QuotaWrite): Promise<number | undefined>;
}

/** Copies all data to a store that no server uses yet. */
export async function copyQuotas(
  from: Pick<QuotaStore, "readHead" | "readSegments">,
  to: QuotaStore,
): Promise<void> {
  const { text: head } = await from.readHead();
  if (head === undefined) return;
  for (const put of [undefined, ...(await from.readSegments())]) {
    const { revision } = await to.readHead();
    await to.write({ expectRevision: revision, head, put, remove: [] });
  }
}
