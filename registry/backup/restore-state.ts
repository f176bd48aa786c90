// Creates a server's state directory and store from a backup. The store appears last and already
// has its new epoch, so an interrupted restore leaves no state with which a server starts.
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { createParent, flushSync, writeAtomicSync } from "#agent/io/atomic-file.ts";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { openMeshKeys } from "#registry/keys/mesh-secret.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { ConsulStoreDeps } from "#registry/store/consul.ts";
import { importDump } from "#registry/store/dump/sqlite-import.ts";
import { copyToConsul } from "#registry/store/migrate.ts";
import { consulNote, embeddedFile, openSqlite } from "#registry/store/open-embedded.ts";
import { isBefore } from "#registry/store/rollback.ts";
import type { Archive } from "./archive.ts";
import { suspendAccess } from "./suspension.ts";

interface RestoreConfig {
  readonly stateDir: string;
  readonly consul: ConsulAccess | undefined;
}
type RestoreDeps = Omit<ConsulStoreDeps, "consul" | "random">;

/**
 * Resolves to false if Consul still has the mesh, which then stays unchanged. The directory must be
 * empty or missing, and is empty again after a failure.
 */
export async function restoreState(
  archive: Archive,
  config: RestoreConfig,
  deps: RestoreDeps,
): Promise<boolean> {
  const { stateDir } = config;
  const entries = (): string[] =>
    existsSync(stateDir) ? readdirSync(stateDir).filter((name) => name !== "lost+found") : [];
  if (entries().length > 0)
    throw new Error(`${stateDir} is not empty: stop the server, and move that directory away`);
  try {
    writeFiles(archive, config);
    return await writeStore(archive, config, deps);
  } catch (cause) {
    for (const name of entries()) rmSync(join(stateDir, name), { recursive: true, force: true });
    throw cause;
  }
}

function writeFiles({ summary, files, dump }: Archive, { stateDir, consul }: RestoreConfig): void {
  createParent(stateDir);
  mkdirSync(stateDir, { recursive: true, mode: 0o700 });
  // These two files prevent a start with an empty mesh.
  writeAtomicSync(join(stateDir, CA_HASH_FILE), `${summary.caSha256}\n`);
  if (consul !== undefined) writeAtomicSync(consulNote(stateDir), JSON.stringify(dump.position));
  for (const [path, bytes] of files) {
    mkdirSync(dirname(join(stateDir, path)), { recursive: true, mode: 0o700 });
    writeAtomicSync(join(stateDir, path), bytes);
  }
}

async function writeStore(
  { dump, moduleOf }: Archive,
  { stateDir, consul }: RestoreConfig,
  deps: RestoreDeps,
): Promise<boolean> {
  const keys = openMeshKeys(stateDir);
  const draft = `${embeddedFile(stateDir)}.draft`;
  await importDump(draft, dump, moduleOf);
  const epoch = Math.floor(deps.clock.wallMs() / 1_000);
  const store = openSqlite(draft, epoch, true, suspendAccess(new SecretCipher(keys.secrets)));
  if (consul === undefined) {
    await store.close();
    renameSync(draft, embeddedFile(stateDir));
    flushSync(stateDir);
    return true;
  }
  const options = { ...consul, stateDir, epoch, sealKey: keys.store };
  const { hasMoved, state } = await copyToConsul(store, options, deps).finally(() => store.close());
  rmSync(draft);
  if (isBefore(state, dump.position))
    throw new Error(
      `Consul holds version ${state.version}, which is older than the backup: stop all servers, run \`consul kv delete -recurse ironmesh/\`, and restore again`,
    );
  return hasMoved;
}
