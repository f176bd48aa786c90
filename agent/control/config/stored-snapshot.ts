// Reads the last good version from outside the agent, mainly for `meshctl host redirect` at boot. If
// another build compiled the stored snapshot, the sources are compiled again. Otherwise an upgraded
// and rebooted host would have no rules, and open ports, until its agent serves. Never writes,
// because the files belong to the agent.

import { type Log, SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { readHostState } from "#agent/control/state/host-state.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { ConfigApplier, loadCompiler } from "./applier.ts";
import { readClosedSnapshot } from "./guarded-ports.ts";
import { DiskSnapshotStore } from "./snapshot-store.ts";

interface Config {
  readonly build: string;
  readonly addresses: readonly string[];
}
interface Deps {
  readonly files: StateFiles;
  readonly log: Log;
}

/**
 * If the stored version is lost, resolves to a snapshot that only closes the guarded ports. Resolves
 * to undefined if there is neither a version nor a guarded port.
 */
export async function readStoredSnapshot(
  config: Config,
  deps: Deps,
): Promise<Snapshot | undefined> {
  const found = await readLastVersion(config, deps).then(ok, err);
  if (found.ok && found.value !== undefined) return found.value;
  const closed = await readClosedSnapshot(deps.files);
  if (closed === undefined && !found.ok) throw found.error;
  if (closed !== undefined)
    deps.log.error("the stored configuration is lost; the rules close all guarded ports", {
      hint: "the agent opens them again when it reaches its config server",
    });
  return closed;
}

async function readLastVersion(config: Config, deps: Deps): Promise<Snapshot | undefined> {
  const store = new DiskSnapshotStore({ ...config, isReadOnly: true }, deps);
  const compiled = await store.loadCompiled();
  if (compiled !== undefined) return wholeSnapshot(compiled.snapshot);
  const host = await readHostState(deps.files.directory);
  if (host === undefined) return undefined;
  const applierOf = (from: DiskSnapshotStore, packsFromServices?: number) =>
    new ConfigApplier(
      { host: host.host, slotFirst: 0, slotCapacity: Number.MAX_SAFE_INTEGER, packsFromServices },
      {
        ...deps,
        store: from,
        compile: loadCompiler,
        hostAddresses: () => config.addresses,
        clearSlots() {},
        onSnapshot() {},
      },
    );
  // After appended changes, only their parts need a compile. `store` has logged any damage.
  const quiet = { ...deps, log: SILENT_LOG };
  const saved = applierOf(
    new DiskSnapshotStore({ ...config, isReadOnly: true, ignoresChanges: true }, quiet),
  );
  if (await saved.bootCompiled()) {
    const sources = await store.loadSources();
    if (sources === undefined) return undefined;
    await saved.bootSources();
    if ((await saved.applyFromSuccessor(sources)).ok)
      return saved.snapshot && wholeSnapshot(saved.snapshot);
  }
  const applier = applierOf(store, Infinity);
  await applier.bootCompiled();
  await applier.bootSources();
  return applier.snapshot && wholeSnapshot(applier.snapshot);
}
