// The ModuleStore in the embedded store's database, so that one backup covers both.
import type { DatabaseSync } from "node:sqlite";
import type { ModuleStore, StoredModule } from "./module-store.ts";

export const MODULE_TABLE =
  "create table module (sha256 text primary key, stored_at_ms integer not null, bytes blob not null) strict;";

export function sqliteModules(
  db: DatabaseSync,
  transaction: (run: () => void) => Promise<void>,
): ModuleStore {
  return {
    list: async () =>
      db
        .prepare("select sha256, length(bytes) as size, stored_at_ms as storedAtMs from module")
        .all() as unknown as StoredModule[],
    read: async (sha256) =>
      db.prepare("select bytes from module where sha256 = ?").get(sha256)?.["bytes"] as
        | Uint8Array
        | undefined,
    write: async (sha256, bytes, atMs) =>
      transaction(
        () =>
          void db
            .prepare("replace into module values (?, ?, ?)")
            .run(sha256, Math.floor(atMs), bytes),
      ),
    remove: async (sha256) =>
      transaction(() => void db.prepare("delete from module where sha256 = ?").run(sha256)),
  };
}
