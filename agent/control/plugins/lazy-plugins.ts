// Loads the main thread's code for plug-ins when a snapshot first has one.
import type { Clock, Random, Timers } from "#agent/base/clock.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Log } from "#agent/base/log.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { PluginModules } from "./plugin-modules.ts";

interface PluginsDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
  readonly files: StateFiles;
  client(): ServerClient | undefined;
  isSnapshotStored(): boolean;
  republish(snapshot: Snapshot): void;
}

export class LazyPlugins extends Lazy<PluginModules> {
  constructor(deps: PluginsDeps) {
    super(async () => {
      const { PluginModules } = await import("./plugin-modules.ts");
      const { ModuleLoader } = await import("./module-loader.ts");
      return new PluginModules({ ...deps, loader: new ModuleLoader(deps) });
    });
  }

  /** See PluginModules.load(). Undefined: there is nothing to wait for. */
  loadModules(snapshot: Snapshot): Promise<void> | undefined {
    const isNeeded = snapshot.workloads.some(({ plugins }) => plugins !== undefined);
    return (isNeeded ? this.load() : this.started)?.then((modules) => modules.load(snapshot));
  }
}
