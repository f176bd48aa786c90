// Creates an embedded store from a dump.
import { copyQuotas } from "#registry/store/quota/quota-store.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import type { StoreDump } from "./store-dump.ts";

/** `path` must not exist. Rejects if the dump does not fit the schema. */
export async function importDump(
  path: string,
  dump: StoreDump,
  moduleOf: (sha256: string) => Uint8Array | undefined,
): Promise<void> {
  const { position, modules, quotas } = dump;
  const store = new SqliteStore({ path, epoch: position.epoch });
  try {
    store.restore(dump);
    for (const { sha256, storedAtMs } of modules) {
      const bytes = moduleOf(sha256);
      if (bytes !== undefined) await store.modules.write(sha256, bytes, storedAtMs);
    }
    const readHead = async () => ({ text: quotas.head, revision: 0 });
    await copyQuotas(
      { readHead, readSegments: async () => new Map(quotas.segments) },
      store.quotas,
    );
  } finally {
    await store.close();
  }
}
