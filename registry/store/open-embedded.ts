// Opens the embedded store for a config server. A mesh lives in one store at a time, so a server
// that has used Consul does not fall back to its old file. A lost store stops the server, because
// an empty mesh would lift every policy (ADR 95).

import { existsSync, linkSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { messageOf } from "#agent/base/errors.ts";
import { SqliteStore } from "./sqlite.ts";
import type { OnNewEpoch, Store } from "./store.ts";

/**
 * The file that records the last version read from Consul. It exists once this server's mesh is in
 * Consul.
 */
export const consulNote = (stateDir: string): string => join(stateDir, "consul-seen.json");
export const embeddedFile = (stateDir: string): string => join(stateDir, "store.sqlite");

const PAGE_BYTES_MIN = 512;

export interface StoreOptions {
  readonly stateDir: string;
  readonly epoch: number;
  readonly replaceEpoch: boolean;
  readonly onNewEpoch?: OnNewEpoch;
}

export async function openEmbeddedStore({
  stateDir,
  epoch,
  replaceEpoch,
  onNewEpoch,
}: StoreOptions): Promise<Store> {
  const note = consulNote(stateDir);
  if (existsSync(note) && !replaceEpoch)
    throw Object.assign(new Error(`this server's mesh is in Consul, as ${note} says`), {
      hint: "start it with `--registry consul` and its --consul-* options; to continue with the embedded store's old data, start once with --new-epoch",
    });
  const path = embeddedFile(stateDir);
  if (!existsSync(path)) {
    if (existsSync(join(stateDir, CA_HASH_FILE))) throw lostStore(path, "is missing");
    await create(path, epoch);
  }
  const store = openSqlite(path, epoch, replaceEpoch, onNewEpoch);
  rmSync(note, { force: true });
  return store;
}

/** The file gets its name when it is complete, so an empty file is never a new store. */
async function create(path: string, epoch: number): Promise<void> {
  const draft = `${path}.${process.pid}.draft`;
  rmSync(draft, { force: true });
  await new SqliteStore({ path: draft, epoch }).close();
  try {
    linkSync(draft, path); // unlike a rename, this fails if another server was first
  } finally {
    rmSync(draft);
  }
}

const lostStore = (path: string, what: string, cause?: unknown): Error =>
  Object.assign(
    new Error(`${path} ${what}, and an empty mesh would lift all policies`, { cause }),
    {
      hint: `move the state directory away, and run \`meshctl server restore\`. To start with an empty mesh instead, remove store.sqlite, store.sqlite-wal and ${CA_HASH_FILE}`,
    },
  );

/** The file must exist. */
export function openSqlite(
  path: string,
  epoch: number,
  replaceEpoch: boolean,
  onNewEpoch?: OnNewEpoch,
): Store {
  const { size } = statSync(path);
  // SQLite would take a file of this size for a new database, and delete its write-ahead log.
  if (size <= 1) throw lostStore(path, "is empty");
  // SQLite would fill a partial page with zeros. After a crash, the write-ahead log has that page.
  if (size % PAGE_BYTES_MIN !== 0 && !existsSync(`${path}-wal`))
    throw lostStore(path, "is damaged (it ends within a page)");
  try {
    return new SqliteStore({ path, epoch, replaceEpoch, onNewEpoch });
  } catch (cause) {
    if (String(cause).includes("locked")) {
      const message = `${path} is in use: another meshctl server runs on this state directory; stop it, or choose another --state-dir`;
      throw new Error(message, { cause });
    }
    if (/malformed|not a database/.test(String(cause)))
      throw lostStore(path, `is damaged (${messageOf(cause)})`, cause);
    throw cause;
  }
}
