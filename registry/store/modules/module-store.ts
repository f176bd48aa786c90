// The interface of the store's Wasm modules. They are addressed by content and are outside the
// versioned state, so a server writes a module before it commits a resource that pins it.

export interface StoredModule {
  readonly sha256: string;
  readonly size: number;
  /** Wall clock. */
  readonly storedAtMs: number;
}

/** Every method can reject with StoreUnavailable. */
export interface ModuleStore {
  list(): Promise<readonly StoredModule[]>;
  /** The caller verifies the SHA-256, because an interrupted write can leave a part of a module. */
  read(sha256: string): Promise<Uint8Array | undefined>;
  /** Durable once it resolves. Replaces an earlier copy. */
  write(sha256: string, bytes: Uint8Array, atMs: number): Promise<void>;
  remove(sha256: string): Promise<void>;
}

export async function copyModules(from: ModuleStore, to: ModuleStore): Promise<void> {
  for (const { sha256, storedAtMs } of await from.list()) {
    const bytes = await from.read(sha256);
    if (bytes !== undefined) await to.write(sha256, bytes, storedAtMs);
  }
}
