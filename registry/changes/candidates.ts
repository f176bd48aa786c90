// Builds a candidate configuration from a stored state: derived Workloads, the catalog and the
// config units. Each step caches its results for unchanged documents and hosts by object identity.

import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { CatalogCache } from "#registry/catalog/catalog-cache.ts";
import { dynamicEndpoints } from "#registry/model/dynamic-ports.ts";
import { withGroupMembers } from "#registry/model/group-members.ts";
import type { HostCapabilities } from "#registry/model/host-capabilities.ts";
import { networkGateways } from "#registry/model/network-gateways.ts";
import { withSelectedHosts } from "#registry/model/selected-hosts.ts";
import type { CgroupRoots } from "#registry/model/task-hosts.ts";
import { withTaskMembers } from "#registry/model/task-members.ts";
import { NO_TASKS, type TaskReport } from "#registry/model/task-report.ts";
import { type Publication, UnitBuilder } from "#registry/model/units.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { needsPending } from "#registry/pending/other-changes.ts";
import { Overlay } from "#registry/pending/overlay.ts";
import { withOverlay } from "#registry/pending/pending-change.ts";
import { withRows } from "#registry/store/sorted-rows.ts";
import type { Allocation, MeshState } from "#registry/store/store.ts";
import type { Candidate } from "./compile-hosts.ts";

export interface CandidatesDeps {
  readonly forms: HostCapabilities;
  readonly clock: Clock;
  readonly cgroupRoots?: CgroupRoots | undefined;
}

/** The Workloads that agents get: selectors are resolved, and members of groups and tasks are added. */
const withAllWorkloads = (stored: MeshState) =>
  withTaskMembers(withGroupMembers(withSelectedHosts(stored)));

export class Candidates {
  readonly #settings: MeshSettings;
  readonly #deps: CandidatesDeps;
  readonly #units: UnitBuilder;
  readonly #catalogs = { stored: new CatalogCache(), pending: new CatalogCache() };
  /**
   * The last candidate's derived documents (those that differ from the stored ones), by refOf().
   */
  #derived: ReadonlyMap<string, ResourceDocument> = new Map();
  #published: Candidate | undefined;

  constructor(settings: MeshSettings, deps: CandidatesDeps) {
    this.#settings = settings;
    this.#deps = deps;
    this.#units = new UnitBuilder(deps.forms, deps.cgroupRoots);
  }

  get published(): Candidate | undefined {
    return this.#published;
  }

  /** The report of the last stored candidate. */
  get taskReport(): TaskReport {
    return this.#published?.taskReport ?? NO_TASKS;
  }

  /** Records that this candidate's state is now stored. */
  markStored(candidate: Candidate): void {
    this.#published = candidate;
  }

  /**
   * Like make(), for a state read from the store. Reuses the stored candidate if the version is the
   * same.
   */
  ofStored(stored: MeshState): Result<Candidate, readonly Problem[]> {
    const known = this.#published;
    const isKnown =
      known?.state.epoch === stored.epoch &&
      known.state.version === stored.version &&
      // Secrets can change without a version.
      isSameJson(known.state.secrets, stored.secrets);
    return isKnown ? ok(known) : this.make(stored);
  }

  /** Builds a candidate. An error names the conflicting resources. */
  make(stored: MeshState): Result<Candidate, readonly Problem[]> {
    const change = pendingOf(stored);
    if (change === undefined) return this.#build(stored);
    const { putHosts } = change.end("rolled_back", [], 0);
    const hosts = withRows(stored.hosts, ({ name }) => name, putHosts, []);
    const without = this.#build({ ...stored, hosts });
    if (!without.ok) return err([needsPending(change), ...without.error]);
    // A service has the same virtual IP with and without the change.
    const reserved = without.value.catalog.reservationsChanged;
    const allocations = withAllocations(stored.allocations, reserved);
    const overlay = new Overlay(change, without.value.publication);
    const made = this.#build({ ...withOverlay(stored, change), allocations }, overlay);
    if (!made.ok) return made;
    const { catalog } = made.value;
    const reservationsChanged = withAllocations(reserved, catalog.reservationsChanged);
    // A host that reverts needs the addresses of the change's ServiceEntries as released ones.
    const ports = new Map(stored.allocations.map((row) => [row.service, row.encryptedPorts]));
    const final = reservationsChanged.every((row) =>
      isSameJson(row.encryptedPorts, ports.get(row.service)),
    )
      ? made
      : this.make({
          ...stored,
          allocations: withAllocations(stored.allocations, reservationsChanged),
        });
    if (!final.ok) return final;
    return ok({ ...final.value, catalog: { ...final.value.catalog, reservationsChanged } });
  }

  #build(stored: MeshState, overlay?: Overlay<Publication>): Result<Candidate, readonly Problem[]> {
    const { state: fresh, unready, report } = withAllWorkloads(stored);
    const state = this.#withKnownDocuments(fresh, stored);
    const catalog = this.#catalogs[overlay ? "pending" : "stored"].build({
      resources: state.resources.map(({ document }) => document),
      hosts: state.hosts,
      reservations: state.allocations,
      discovered: state.discovered,
      unready,
      nowMs: this.#deps.clock.wallMs(),
    });
    if (!catalog.ok) return catalog;
    // A task's error must not block a change, because a tenant can cause one.
    const warnings = report.problems.map(
      (problem): Problem => ({ ...problem, severity: "warning" }),
    );
    return ok({
      state,
      taskReport: report,
      catalog: { ...catalog.value, warnings: [...catalog.value.warnings, ...warnings] },
      publication: this.#units.publish(state, catalog.value, this.#settings, overlay),
      mesh: {
        ...this.#settings,
        networkGateways: networkGateways(state),
        dynamicEndpoints: dynamicEndpoints(state),
      },
    });
  }

  /** Replaces each derived document by the last candidate's object if the two are equal. */
  #withKnownDocuments(state: MeshState, stored: MeshState): MeshState {
    if (state.resources === stored.resources) return state;
    const rows = new Set(stored.resources);
    const derived = new Map<string, ResourceDocument>();
    const resources = state.resources.map((row) => {
      if (rows.has(row)) return row;
      const ref = refOf(row.document);
      const known = this.#derived.get(ref);
      const document = known && isSameJson(known, row.document) ? known : row.document;
      derived.set(ref, document);
      return { ...row, document };
    });
    this.#derived = derived;
    return { ...state, resources };
  }
}

function withAllocations(
  known: readonly Allocation[],
  changed: readonly Allocation[],
): Allocation[] {
  const taken = new Set(changed.flatMap(({ service, index }) => [service, index]));
  return [
    ...known.filter(({ service, index }) => !taken.has(service) && !taken.has(index)),
    ...changed,
  ];
}
