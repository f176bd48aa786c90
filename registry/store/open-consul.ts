// Opens the Consul store for a config server. The last seen position is recorded in the state
// directory, so that a restarted server notices a Consul that lost its data or was restored.
import { existsSync, readFileSync } from "node:fs";
import { basename } from "node:path";
import * as z from "zod";
import { SeededRandom } from "#agent/base/clock.ts";
import type { ConsulAccess, SettingNames } from "#agent/io/consul/access.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { reloadingCredentials } from "#registry/consul/credentials.ts";
import { ConsulStore, type ConsulStoreDeps, type InitialState, PREFIX_DEFAULT } from "./consul.ts";
import { consulNote, embeddedFile, type StoreOptions } from "./open-embedded.ts";
import { type Position, type Store, StoreUnavailable } from "./store.ts";

export interface ConsulStoreOptions extends ConsulAccess, StoreOptions {
  readonly sealKey: Uint8Array;
  /** A mesh to import if Consul has none yet. */
  readonly first?: () => InitialState;
}

/** Throws ConsulFailure if the files are unusable. Opens no connection yet. */
export function openConsulClient(access: ConsulAccess, names?: SettingNames): ConsulClient {
  return new ConsulClient({ ...access, names, credentials: reloadingCredentials(access) });
}

export async function openConsulStore(
  options: ConsulStoreOptions,
  deps: Omit<ConsulStoreDeps, "consul" | "random">,
): Promise<Store> {
  const { stateDir, epoch, replaceEpoch, sealKey } = options;
  const note = consulNote(stateDir);
  const consul = openConsulClient(options);
  const random = new SeededRandom(epoch ^ process.pid);
  const files = new StateFiles(stateDir, deps);
  const onPosition = ({ epoch, version }: Position): void =>
    void files.store(basename(note), `${JSON.stringify({ epoch, version })}\n`);
  try {
    const store = await ConsulStore.open(
      {
        prefix: PREFIX_DEFAULT,
        epoch,
        replaceEpoch,
        onNewEpoch: options.onNewEpoch,
        sealKey,
        ...(options.first === undefined
          ? { seen: readSeen(note), first: () => emptyInitialState(options) }
          : { first: options.first }),
      },
      {
        ...deps,
        consul,
        random,
        onPosition,
        onClose: () => files.pause(),
      },
    );
    await files.flush();
    // After a migration, only this file keeps the server from returning to its embedded store.
    if (options.first !== undefined && files.problem !== undefined) {
      await store.close();
      throw new Error(files.problem);
    }
    return store;
  } catch (cause) {
    await files.pause();
    consul.close();
    throw cause;
  }
}

/** The empty initial state. Throws if this server's mesh is still in the embedded store. */
function emptyInitialState({ stateDir, url, epoch }: ConsulStoreOptions): InitialState {
  const embedded = embeddedFile(stateDir);
  if (!existsSync(embedded)) return { position: { epoch, version: 0 }, rows: [] };
  throw new StoreUnavailable(
    `Consul at ${url} holds no mesh yet, and this server's mesh is in ${embedded}`,
    "`meshctl server migrate` with the same options moves it to Consul; or, to begin an empty mesh there, start once with --new-epoch",
  );
}

const seenShape = z.strictObject({
  epoch: z.int().nonnegative(),
  version: z.int().nonnegative(),
});

function readSeen(note: string): Position | undefined {
  if (!existsSync(note)) return undefined;
  const text = readFileSync(note, "utf8");
  try {
    return seenShape.parse(JSON.parse(text));
  } catch (cause) {
    throw new Error(
      `${note} is damaged: compare \`meshctl status\` of another server, then remove it`,
      { cause },
    );
  }
}
