// Makes this server's sources and exports follow the stored clusters. Every server runs one. It reads
// the committed state, so a staged change starts and deletes nothing before its end.

import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { cidrFilter } from "#registry/sources/kubernetes/cidrs.ts";
import type { Sources } from "#registry/sources/sources.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { ClusterMonitor } from "./cluster-monitor.ts";
import type { ClusterDeps } from "./deps.ts";
import type { Exports } from "./export/exports.ts";
import { isConnected, readClusters, type StoredCluster } from "./stored-clusters.ts";

interface ControllerDeps extends ClusterDeps {
  readonly runningSources: Sources;
  readonly monitor: ClusterMonitor;
  readonly exports: Exports;
}

export class ClusterController {
  readonly #deps: ControllerDeps;
  readonly #task: PeriodicTask;
  /** `failed`: a change is half applied, so even its undo needs work. */
  readonly #applied = new Map<string, StoredCluster | "failed">();
  #seen: Pick<MeshState, "resources" | "secrets"> | undefined;

  constructor(deps: ControllerDeps) {
    this.#deps = deps;
    const warning = { message: "cannot apply the change of a cluster; retrying" };
    this.#task = new PeriodicTask({ warning }, deps, () => this.#reconcile());
  }

  /** Resolves after the next attempt. Never rejects. */
  reconcile(): Promise<void> {
    return this.#task.request();
  }

  async #reconcile(): Promise<void> {
    const state = await this.#deps.state();
    const { resources, secrets } = state;
    if (resources === this.#seen?.resources && secrets === this.#seen.secrets) return;
    const clusters = readClusters(state, this.#deps.cipher);
    const wanted = new Map(clusters.map((cluster) => [cluster.name, cluster]));
    const failures: unknown[] = [];
    this.#seen = undefined;
    for (const name of new Set([...this.#applied.keys(), ...wanted.keys()])) {
      const cluster = wanted.get(name);
      if (isSameJson(cluster, this.#applied.get(name))) continue;
      this.#deps.monitor.refresh(clusters);
      try {
        await this.#deps.exports.update(name, cluster);
        await this.#replaceSource(name, cluster);
        if (cluster === undefined) this.#applied.delete(name);
        else this.#applied.set(name, cluster);
      } catch (cause) {
        this.#applied.set(name, "failed");
        failures.push(cause);
      }
    }
    if (failures.length > 0) throw failures[0];
    this.#seen = { resources, secrets };
  }

  /** The stored services remain until the new source has a complete view. */
  async #replaceSource(name: string, cluster: StoredCluster | undefined): Promise<void> {
    const { runningSources, fileSources } = this.#deps;
    if (fileSources.includes(name)) return;
    await runningSources.remove(name);
    const discovery = cluster?.spec?.discovery;
    if (cluster === undefined || discovery === undefined) return runningSources.forget(name);
    // An API server must not retain a removed range by staying silent.
    await runningSources.rewrite(name, cidrFilter(discovery.cidrs));
    if (!isConnected(cluster)) return;
    const { kubernetesSource } = await import("#registry/sources/kubernetes/kubernetes.ts");
    const source = {
      ...discovery,
      ...cluster.credentials,
      istioNamespace: cluster.spec.istioNamespace,
      name,
    };
    runningSources.add(kubernetesSource(source, this.#deps));
  }

  stop(): Promise<void> {
    return this.#task.close();
  }
}
