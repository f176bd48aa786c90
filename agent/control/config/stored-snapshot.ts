// The last good version for whoever is not the agent: `meshctl redirect`, at boot above all. If another build of the executable compiled
// what is on disk, it is compiled again from its sources. Otherwise a host that was upgraded and rebooted would have no rules until its
// agent serves, and its ports would be open to everybody. Nothing is written: the files belong to the agent.
import type { Log } from "../../base/log.ts";
import { wholeSnapshot } from "../../policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { readHostState } from "../state/host-state.ts";
import { ConfigApplier, loadCompiler } from "./applier.ts";
import { DiskSnapshotStore } from "./snapshot-store.ts";

/** Undefined: the host has not joined, or its agent never had a version. */
export async function readStoredSnapshot(
  config: {
    readonly stateDir: string;
    readonly build: string;
    readonly addresses: readonly string[];
  },
  deps: { readonly log: Log },
): Promise<Snapshot | undefined> {
  const store = new DiskSnapshotStore({ ...config, isReadOnly: true }, deps);
  const compiled = await store.loadCompiled();
  if (compiled !== undefined) return wholeSnapshot(compiled.snapshot);
  const host = await readHostState(config.stateDir);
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
