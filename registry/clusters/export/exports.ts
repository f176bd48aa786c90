// Runs this server's exports, one for each cluster, and gives them its view of the mesh.
import { randomBytes } from "node:crypto";
import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { StoredCluster } from "#registry/clusters/stored-clusters.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { findExportedServices } from "#registry/model/exported-services.ts";
import type { Publication } from "#registry/model/units.ts";
import type { HostStatusDeps } from "#registry/push/host-statuses.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import type { Store } from "#registry/store/store.ts";
import type { ClusterExport, ExportSource } from "./cluster-export.ts";
import { findDeadHosts, findDownHosts } from "./dead-hosts.ts";

/** It is no secret, but this table outlasts restores and every rotation. */
const MESH_ID = "mesh-id";

interface ExportsDeps extends RuntimeDeps, Pick<HostStatusDeps, "hub" | "members"> {
  readonly ownId: string;
  readonly config: { readonly trustDomain: string };
  readonly meshSessions: MeshSessions;
  readonly store: Store;
  readonly cipher: SecretCipher;
  readonly changeAccess: Store["changeAccess"];
  storeFailure(): Error | undefined;
}

interface Running {
  readonly clusterExport: ClusterExport;
  /** The last ones stay after a disconnect, to delete the entries. */
  credentials: ClusterCredentials;
}

export class Exports {
  readonly #deps: ExportsDeps;
  readonly #stop = new AbortController();
  readonly #running = new Map<string, Running>();
  readonly #sources = new WeakMap<Publication, ExportSource>();

  constructor(deps: ExportsDeps) {
    this.#deps = deps;
  }

  get problems(): MeshProblem[] {
    return [...this.#running].flatMap(([name, { clusterExport }]) =>
      clusterExport.problems.map((problem) => ({
        ...problem,
        severity: "warning" as const,
        code: "export_failed",
        place: `${problem.place} in cluster ${name}`,
      })),
    );
  }

  /** Calls must not overlap. Rejects if the store is unavailable. */
  async update(name: string, cluster: StoredCluster | undefined): Promise<void> {
    const settings = cluster?.spec?.export;
    if (settings === undefined || cluster?.credentials === undefined)
      return this.#running.get(name)?.clusterExport.configure(undefined);
    const running = this.#running.get(name) ?? (await this.#start(name, cluster.credentials));
    running.credentials = cluster.credentials;
    running.clusterExport.configure(settings);
  }

  /** Returns why pods may still reach a drained endpoint of the host, or undefined. Never rejects. */
  async findDrainDelay(host: string): Promise<string | undefined> {
    for (const [name, { clusterExport }] of this.#running) {
      try {
        if (await clusterExport.listsDrained(host))
          return `the cluster ${name} still lists ${host}`;
      } catch (cause) {
        return `the cluster ${name} may still list ${host}: ${messageOf(cause)}`;
      }
    }
    return undefined;
  }

  stop(): void {
    for (const { clusterExport } of this.#running.values()) clusterExport.stop();
    this.#stop.abort();
  }

  async #start(name: string, credentials: ClusterCredentials): Promise<Running> {
    const { clock, timers, log, ownId, config, members, hub, meshSessions, storeFailure } =
      this.#deps;
    const { ClusterExport } = await import("./cluster-export.ts");
    const { clusterApi } = await import("./cluster-api.ts");
    const clusterExport = new ClusterExport(name, {
      clock,
      timers,
      log,
      ownId,
      meshId: await this.#meshId(),
      trustDomain: config.trustDomain,
      api: clusterApi(() => running.credentials, { timers, signal: this.#stop.signal }),
      source: () => this.#source(),
      downHosts: () => findDownHosts(this.#deps),
      findDead: (hosts) => findDeadHosts(hosts, hub.latest?.hosts ?? [], this.#deps),
      hostAcks: async () => {
        const { latest } = hub;
        if (latest === undefined) return [];
        return (await meshSessions.statuses({ ...latest.position, hosts: latest.hosts })).hosts;
      },
      isDegraded: () =>
        storeFailure() !== undefined || !members().some(({ status }) => status === "alive"),
      onFinished: () => this.#running.delete(name),
    });
    const running: Running = { clusterExport, credentials };
    this.#running.set(name, running);
    return running;
  }

  #source(): ExportSource | undefined {
    const { hub, store } = this.#deps;
    const { latest } = hub;
    if (latest === undefined || hub.isRestorePending || store.rollback) return undefined;
    return this.#sources.getOrInsertComputed(latest, () => ({
      position: latest.position,
      services: findExportedServices(runningVersion(latest).facts),
    }));
  }

  async #meshId(): Promise<string> {
    const { store, cipher, changeAccess, clock } = this.#deps;
    if ((await store.secret(MESH_ID)) === undefined) {
      const sealed = cipher.seal(MESH_ID, randomBytes(8).toString("hex"));
      const putSecrets = [{ name: MESH_ID, sealed }];
      await changeAccess(({ secrets }) =>
        secrets.some(({ name }) => name === MESH_ID)
          ? err("exists")
          : ok({ actions: [], putSecrets, user: "server/export", atMs: clock.wallMs() }),
      );
    }
    const meshId = cipher.open(MESH_ID, (await store.secret(MESH_ID))?.sealed ?? "");
    if (meshId === undefined) throw new Error("the mesh's id cannot be read from the store");
    return meshId;
  }
}

/** Includes a staged change once all hosts run it. A Workload's change has no canaries. */
export function runningVersion(latest: Publication): Publication {
  const { overlay, hosts } = latest;
  return overlay?.runningOn(hosts.map(({ name }) => name)) ?? latest;
}
