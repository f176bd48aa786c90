// Exports the mesh's services to one cluster (docs/design/sources.md). Every server runs it, and
// the holder of the lease writes. Each namespace has its own task, so a failing or slow one delays
// no other.
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { Backoff } from "#agent/base/backoff.ts";
import { interleave } from "#agent/base/interleave.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { ExportedService } from "#registry/model/exported-services.ts";
import type { Position } from "#registry/store/store.ts";
import { type ClusterApi, hasStatus } from "./cluster-api.ts";
import { EndpointHealth, type HostAck } from "./endpoint-health.ts";
import { describeFailure, type SyncResult, syncNamespace } from "./namespace-sync.ts";
import { listedIn, OWNER_LABEL } from "./service-entry.ts";
import { type ExportProblem, PROBLEMS_MAX, WriterLease } from "./writer-lease.ts";

const POLL_MS = 250;
const CONFIRM_MS = 1_000;
const RENEW_MS = 1_000;
/** Finds the edits and deletions of other clients. */
export const REPAIR_MS = 5_000;
const EMPTY_NAMESPACE_MS = 60_000;

/** The same object for as long as the configuration is the same. */
export interface ExportSource {
  readonly position: Position;
  readonly services: readonly ExportedService[];
}

export interface ClusterExportDeps extends RuntimeDeps {
  readonly api: ClusterApi;
  readonly ownId: string;
  readonly meshId: string;
  readonly trustDomain: string;
  /** Undefined while the configuration may be outdated, as after a restore. */
  source(): ExportSource | undefined;
  downHosts(): readonly string[];
  /** See findDeadHosts(). */
  findDead(hosts: readonly string[]): Promise<readonly string[]>;
  hostAcks(): Promise<readonly HostAck[]>;
  isDegraded(): boolean;
  /** The export has deleted the entries of its last namespace, and has stopped. */
  onFinished(): void;
}

interface Namespace {
  readonly task: PeriodicTask;
  readonly backoff: Backoff;
  /** Undefined until the first poll. */
  services?: readonly ExportedService[];
  /** Changes with the services and their health. */
  fingerprint?: string;
  problems: readonly ExportProblem[];
}

export class ClusterExport {
  readonly #name: string;
  readonly #deps: ClusterExportDeps;
  readonly #lease: WriterLease;
  readonly #health = new EndpointHealth();
  readonly #tasks: readonly PeriodicTask[];
  /** Includes withdrawn namespaces, until their entries are deleted. */
  readonly #namespaces = new Map<string, Namespace>();
  #settings: KubernetesClusterSpec["export"];
  #leaseFailure: ExportProblem | undefined;
  #polled: { readonly source: ExportSource; readonly downHosts: string } | undefined;

  constructor(name: string, deps: ClusterExportDeps) {
    this.#name = name;
    this.#deps = deps;
    this.#lease = new WriterLease(`export-${name}-${deps.meshId}`, deps);
    const warning = { message: `cannot export services to the cluster ${name}` };
    this.#tasks = [
      new PeriodicTask({ everyMs: RENEW_MS, warning }, deps, () => this.#renew()).start(0),
      new PeriodicTask({ everyMs: POLL_MS }, deps, () => this.#poll()).start(0),
      new PeriodicTask({ everyMs: CONFIRM_MS }, deps, () => this.#confirm()).start(),
      new PeriodicTask({ everyMs: CONFIRM_MS }, deps, () => this.#confirmDeaths()).start(),
    ];
  }

  /** Deletes the entries of the namespaces that are no longer listed. */
  configure(settings: KubernetesClusterSpec["export"]): void {
    this.#settings = settings;
    this.#polled = undefined;
    for (const name of settings?.namespaces ?? []) {
      if (this.#namespaces.has(name)) continue;
      const namespace: Namespace = {
        task: new PeriodicTask({}, this.#deps, () => this.#sync(name, namespace)),
        backoff: new Backoff({ baseMs: POLL_MS, maxMs: REPAIR_MS }),
        problems: [],
      };
      this.#namespaces.set(name, namespace);
    }
  }

  get problems(): readonly ExportProblem[] {
    if (this.#settings === undefined) return [];
    if (this.#leaseFailure !== undefined) return [this.#leaseFailure];
    return this.#lease.isHeld ? this.#ownProblems : this.#lease.problems;
  }

  /** True if the cluster still lists a drained endpoint of the host. Rejects if it is unavailable. */
  async listsDrained(host: string): Promise<boolean> {
    const { api, source, meshId } = this.#deps;
    const isDrained = (endpoint: CatalogEndpoint) => endpoint.host === host && endpoint.isDrained;
    const affected = (source()?.services ?? []).filter(
      ({ namespace, endpoints }) => this.#isAllowed(namespace) && endpoints.some(isDrained),
    );
    for (const [name, services] of Map.groupBy(affected, ({ namespace }) => namespace)) {
      const entries = await api.listEntries(name);
      const owned = entries.filter(({ metadata }) => metadata.labels[OWNER_LABEL] === meshId);
      const drained = services.flatMap(({ endpoints }) => endpoints.filter(isDrained));
      if (owned.some((entry) => drained.some(listedIn(entry)))) return true;
    }
    return false;
  }

  /** The entries stay in the cluster. */
  stop(): void {
    for (const task of this.#tasks) task.stop();
    for (const { task } of this.#namespaces.values()) task.stop();
  }

  /** Namespaces take turns, so that one tenant's problems do not hide another's. */
  get #ownProblems(): ExportProblem[] {
    const lists = [...this.#namespaces.values()].map(({ problems }) => problems);
    return interleave(lists).slice(0, PROBLEMS_MAX);
  }

  async #renew(): Promise<void> {
    const position = this.#deps.source()?.position;
    if (position === undefined || this.#settings === undefined) return;
    try {
      const isDegraded = this.#deps.isDegraded();
      await this.#lease.renew({ ...position, isDegraded, problems: this.#ownProblems });
      this.#leaseFailure = undefined;
    } catch (cause) {
      this.#leaseFailure = describeFailure("all services", cause);
      throw cause;
    }
  }

  #poll(): void {
    const source = this.#deps.source();
    if (source === undefined) return;
    const down = this.#deps.downHosts();
    if (this.#polled?.source === source && this.#polled.downHosts === down.join()) return;
    this.#polled = { source, downHosts: down.join() };
    const services = source.services.filter(({ namespace }) => this.#isAllowed(namespace));
    const endpoints = services.flatMap((service) => service.endpoints);
    this.#health.update(endpoints, new Set(down), source.position);
    for (const [name, namespace] of this.#namespaces)
      namespace.services = services.filter((service) => service.namespace === name);
    this.#syncChanged();
  }

  /** It queries other servers, so it is separate from the poll, which removes endpoints. */
  async #confirm(): Promise<void> {
    if (!this.#lease.isHeld || !this.#health.hasUnconfirmed) return;
    if (this.#health.confirm(await this.#deps.hostAcks())) this.#syncChanged();
  }

  async #confirmDeaths(): Promise<void> {
    const { suspectedHosts } = this.#health;
    if (!this.#lease.isHeld || suspectedHosts.length === 0) return;
    const dead = await this.#deps.findDead(suspectedHosts);
    this.#health.markDead(dead);
    if (dead.length > 0) this.#syncChanged();
  }

  #syncChanged(): void {
    for (const [name, namespace] of this.#namespaces) {
      const { services } = namespace;
      if (services === undefined) continue;
      const health = services.map(({ endpoints }) => endpoints.map((at) => this.#health.of(at)));
      const fingerprint = JSON.stringify([services, health, this.#isAllowed(name)]);
      if (fingerprint !== namespace.fingerprint) void namespace.task.request();
      namespace.fingerprint = fingerprint;
    }
  }

  #isAllowed(namespace: string): boolean {
    return this.#settings?.namespaces.includes(namespace) === true;
  }

  async #sync(name: string, namespace: Namespace): Promise<void> {
    const { task, backoff } = namespace;
    const isAllowed = this.#isAllowed(name);
    const services = isAllowed ? namespace.services : [];
    // Every server deletes a withdrawn namespace's entries, because the writer may be stopping.
    const mayWrite = (): boolean =>
      !task.isStopped &&
      this.#deps.source() !== undefined &&
      isAllowed === this.#isAllowed(name) &&
      (!isAllowed || this.#lease.isHeld);
    if (services === undefined || !mayWrite()) return task.schedule(POLL_MS);
    const addressRange = this.#settings?.addressRange;
    const deps = { ...this.#deps, health: this.#health, addressRange, mayWrite };
    const { problems, needsRetry } = await syncNamespace(name, services, deps).catch(
      (cause): SyncResult => ({
        problems: [describeFailure(`namespace ${name}`, cause)],
        needsRetry: isAllowed || !hasStatus(cause, 401, 403, 404),
      }),
    );
    const [first] = problems;
    if (first !== undefined && first.message !== namespace.problems[0]?.message) {
      const { message: cause, ...rest } = first;
      this.#deps.log.warn("an export has a problem", { cluster: this.#name, cause, ...rest });
    }
    namespace.problems = problems;
    if (needsRetry) return task.schedule(backoff.nextMs());
    backoff.reset();
    task.schedule(services.length > 0 ? REPAIR_MS : EMPTY_NAMESPACE_MS);
    if (isAllowed || this.#isAllowed(name)) return;
    task.stop();
    this.#namespaces.delete(name);
    if (this.#namespaces.size > 0) return;
    this.stop();
    this.#deps.onFinished();
  }
}
