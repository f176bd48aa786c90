// Opens the embedded store for a config server. A mesh lives in one store at a time, so a server
// that has used Consul does not fall back to its old file.
import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { SqliteStore } from "./sqlite.ts";
import type { Store } from "./store.ts";

/**
 * The file that records the last version read from Consul. It exists once this server's mesh is in
 * Consul.
 */
export const consulNote = (stateDir: string): string => join(stateDir, "consul-seen.json");
export const embeddedFile = (stateDir: string): string => join(stateDir, "store.sqlite");

export interface EmbeddedOptions {
  readonly stateDir: string;
  readonly epoch: number;
  readonly replaceEpoch: boolean;
}

export function openEmbeddedStore({ stateDir, epoch, replaceEpoch }: EmbeddedOptions): Store {
  const note = consulNote(stateDir);
  if (existsSync(note) && !replaceEpoch)
    throw Object.assign(new Error(`this server's mesh is in Consul, as ${note} says`), {
      hint: "start it with `--registry consul` and its --consul-* options; to continue with the embedded store's old data, start once with --new-epoch",
    });
  const store = openSqlite(embeddedFile(stateDir), epoch, replaceEpoch);
  rmSync(note, { force: true });
  return store;
}

export function openSqlite(path: string, epoch: number, replaceEpoch: boolean): Store {
  try {
    return new SqliteStore({ path, epoch, replaceEpoch });
  } catch (cause) {
    if (String(cause).includes("locked")) {
      const message = `${path} is in use: another meshctl server runs on this state directory; stop it, or choose another --state-dir`;
      throw new Error(message, { cause });
    }
    throw cause;
  }
}
