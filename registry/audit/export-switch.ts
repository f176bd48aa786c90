// Follows the audit sinks of the MeshConfig. A server without sinks loads no export code.
import type { MeshConfigSpec } from "#agent/api/ironmesh/mesh-config.ts";
import type { Deliveries } from "#agent/audit/export/deliveries.ts";
import { Serial } from "#agent/base/serial.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { LogExportDeps } from "./log-export.ts";

export class ExportSwitch {
  readonly #logDir: string;
  readonly #deps: LogExportDeps;
  readonly #serial = new Serial();
  #resources: MeshState["resources"] | undefined;
  #deliveries: Deliveries | undefined;
  #isStopped = false;

  constructor(config: { readonly logDir: string }, deps: LogExportDeps) {
    this.#logDir = config.logDir;
    this.#deps = deps;
  }

  /** Call it for each published version. */
  update({ resources }: Pick<MeshState, "resources">): void {
    if (resources === this.#resources || this.#isStopped) return;
    this.#resources = resources;
    const config = resources.find(({ document }) => document.kind === "MeshConfig")?.document;
    const sinks = (config?.spec as MeshConfigSpec | undefined)?.audit?.sinks ?? [];
    this.#serial.enqueue(async () => {
      if (sinks.length > 0)
        this.#deliveries ??= (await import("./log-export.ts")).logExport(this.#logDir, this.#deps);
      this.#deliveries?.update(sinks);
    });
  }

  /** One text for each sink that fails now. */
  get failures(): readonly string[] {
    return this.#deliveries?.failures ?? [];
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    return this.#serial.run(() => this.#deliveries?.stop());
  }
}
