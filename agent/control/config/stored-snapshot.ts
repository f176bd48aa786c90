// Reads the last good version from outside the agent, mainly for `meshctl redirect` at boot. If
// another build compiled the stored snapshot, the sources are compiled again. Otherwise an upgraded
// and rebooted host would have no rules, and open ports, until its agent serves. Never writes,
// because the files belong to the agent.

import type { Log } from "../../base/log.ts";
import type { StateFiles } from "../../io/state-files.ts";
import { wholeSnapshot } from "../../policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { readHostState } from "../state/host-state.ts";
import { ConfigApplier, loadCompiler } from "./applier.ts";
import { DiskSnapshotStore } from "./snapshot-store.ts";

/** Resolves to undefined if the host has not joined, or its agent never received a version. */
export async function readStoredSnapshot(
  config: {
    readonly build: string;
    readonly addresses: readonly string[];
  },
  deps: { readonly files: StateFiles; readonly log: Log },
): Promise<Snapshot | undefined> {
  const store = new DiskSnapshotStore({ ...config, isReadOnly: true }, deps);
  const compiled = await store.loadCompiled();
  if (compiled !== undefined) return wholeSnapshot(compiled.snapshot);
  const host = await readHostState(deps.files.directory);
  if (host === undefined) return undefined;
  const applier = new ConfigApplier(
    {
      host: host.host,
      slotFirst: 0,
      slotCapacity: Number.MAX_SAFE_INTEGER,
      packsFromServices: Infinity,
    },
    {
      ...deps,
      store,
      compile: loadCompiler,
      hostAddresses: () => config.addresses,
      clearSlots() {},
      onSnapshot() {},
    },
  );
  await applier.bootCompiled();
  await applier.bootSources();
  return applier.snapshot && wholeSnapshot(applier.snapshot);
}
