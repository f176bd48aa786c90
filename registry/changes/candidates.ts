// Builds a candidate configuration from a stored state: derived Workloads, the catalog and the
// config units. Each step caches its results for unchanged documents and hosts by object identity.

import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { runAtOnce, runInSlices, type Steps } from "#agent/io/slices.ts";
import { CatalogCache } from "#registry/catalog/catalog-cache.ts";
import { canonicalHost } from "#registry/catalog/draft.ts";
import { encryptedHostsOf } from "#registry/catalog/encrypted-ports.ts";
import { withDerivedResources } from "#registry/model/derived-resources.ts";
import { baseOf, documentsOf, ofKind, routingOf } from "#registry/model/document-index.ts";
import type { HostCapabilities } from "#registry/model/host-capabilities.ts";
import { fewChangedRows, indexer } from "#registry/model/incremental.ts";
import type { CgroupRoots } from "#registry/model/task-hosts.ts";
import { NO_TASKS, type TaskReport } from "#registry/model/task-report.ts";
import { type Publication, UnitBuilder } from "#registry/model/units.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { needsPending } from "#registry/pending/other-changes.ts";
import { Overlay } from "#registry/pending/overlay.ts";
import {
  combinationsOf,
  type PendingChange,
  withOverlay,
} from "#registry/pending/pending-change.ts";
import { withRows } from "#registry/store/sorted-rows.ts";
import type { Allocation, MeshState } from "#registry/store/store.ts";
import type { Candidate } from "./compile-hosts.ts";
import { hostsIn } from "./rule-references.ts";

export interface CandidatesDeps {
  readonly forms: HostCapabilities;
  readonly clock: Clock;
  readonly cgroupRoots?: CgroupRoots | undefined;
}

type Made = Result<Candidate, readonly Problem[]>;

export class Candidates {
  readonly #settings: MeshSettings;
  readonly #deps: CandidatesDeps;
  readonly #units: UnitBuilder;
  readonly #catalogs = new CatalogCache();
  #published: Candidate | undefined;
  #lastRows: MeshState["resources"] = [];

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
    return this.#ifPublished(stored) ?? this.make(stored);
  }

  #ifPublished(stored: MeshState): Made | undefined {
    const known = this.#published;
    const isKnown =
      known?.state.epoch === stored.epoch &&
      known.state.version === stored.version &&
      // Secrets can change without a version.
      isSameJson(known.state.secrets, stored.secrets);
    return isKnown ? ok(known) : undefined;
  }

  /** Builds a candidate. An error names the conflicting resources. */
  make(stored: MeshState): Made {
    return runAtOnce(this.#steps(stored, false));
  }

  /** Like ofStored(), and yields to the event loop in a large mesh. */
  async makeInSlices(stored: MeshState): Promise<Made> {
    const isLarge = fewChangedRows(this.#lastRows, stored.resources) === undefined;
    this.#lastRows = stored.resources;
    return this.#ifPublished(stored) ?? runInSlices(this.#steps(stored, isLarge));
  }

  *#steps(stored: MeshState, isLarge: boolean): Steps<Made> {
    const changes = pendingOf(stored);
    if (changes.length === 0) return yield* this.#build(stored, isLarge);
    const combinations: (readonly PendingChange[])[] = combinationsOf(changes);
    const partial: Publication[] = [];
    let reserved: readonly Allocation[] = [];
    // A service has the same virtual IP with and without each change.
    const buildWith = (applied: readonly PendingChange[], overlay?: Overlay<Publication>) => {
      const allocations = withAllocations(stored.allocations, reserved);
      const state = { ...stateWith(stored, changes, applied), allocations };
      return this.#build(state, isLarge, overlay);
    };
    const all = combinations.at(-1) ?? changes;
    for (const applied of combinations.slice(0, -1)) {
      const built = yield* buildWith(applied);
      if (!built.ok) {
        const complete = yield* buildWith(all);
        const missing = changes.filter((change) => !applied.includes(change));
        return complete.ok ? err([...missing.map(needsPending), ...built.error]) : complete;
      }
      partial.push(built.value.publication);
      reserved = withAllocations(reserved, built.value.catalog.reservationsChanged);
    }
    const made = yield* buildWith(all, new Overlay(changes, partial));
    if (!made.ok) return made;
    const { catalog } = made.value;
    const reservationsChanged = withAllocations(reserved, catalog.reservationsChanged);
    if (reservationsChanged.length === 0) return made;
    // A host that reverts needs the addresses of the change's ServiceEntries as released ones.
    const ports = new Map(stored.allocations.map((row) => [row.service, row.encryptedPorts]));
    const final = reservationsChanged.every((row) =>
      isSameJson(row.encryptedPorts, ports.get(row.service)),
    )
      ? made
      : yield* this.#steps(
          { ...stored, allocations: withAllocations(stored.allocations, reservationsChanged) },
          isLarge,
        );
    if (!final.ok) return final;
    return ok({ ...final.value, catalog: { ...final.value.catalog, reservationsChanged } });
  }

  *#build(stored: MeshState, isLarge: boolean, overlay?: Overlay<Publication>): Steps<Made> {
    const { state, unready, report, warnings } = withDerivedResources(stored);
    yield state.resources.length;
    const documents = documentsOf(state.resources);
    const resources = baseOf(documents).concat(rulesOfEntries(documents));
    yield documents.length;
    const catalog = yield* this.#catalogs.build({
      resources,
      hosts: state.hosts,
      reservations: state.allocations,
      discovered: state.discovered,
      unready,
      nowMs: this.#deps.clock.wallMs(),
    });
    if (!catalog.ok) return catalog;
    yield documents.length;
    if (isLarge) yield* this.#units.prepare(state, catalog.value, this.#settings);
    const publication = this.#units.publish(state, catalog.value, this.#settings, overlay);
    yield documents.length;
    return ok({
      state,
      taskReport: report,
      catalog: { ...catalog.value, warnings: catalog.value.warnings.concat(warnings) },
      publication,
      mesh: { ...this.#settings, ...publication.settings },
    });
  }
}

const byEncryptedHost = indexer(
  (rule: ResourceDocument) =>
    new Set(encryptedHostsOf(rule).map((host) => (host.startsWith("*") ? "*" : host))),
);

/** The only rules that the catalog reads. */
function rulesOfEntries(documents: readonly ResourceDocument[]): ResourceDocument[] {
  const entries = ofKind(documents, "ServiceEntry");
  if (entries.length === 0) return [];
  const names = entries.flatMap((one) => [one.metadata.name, ...hostsIn(one).map(canonicalHost)]);
  return [...new Set(["*", ...names].flatMap(byEncryptedHost(routingOf(documents))))];
}

/** The state if `applied` are committed, and the other changes are undone. */
function stateWith(
  stored: MeshState,
  changes: readonly PendingChange[],
  applied: readonly PendingChange[],
): MeshState {
  const putHosts = changes.flatMap((change) =>
    applied.includes(change) ? [] : change.end("rolled_back", [], 0).putHosts,
  );
  const hosts = withRows(stored.hosts, ({ name }) => name, putHosts, []);
  return withOverlay({ ...stored, hosts }, applied);
}

function withAllocations(
  known: readonly Allocation[],
  changed: readonly Allocation[],
): readonly Allocation[] {
  if (changed.length === 0) return known;
  const taken = new Set(changed.flatMap(({ service, index }) => [service, index]));
  return [
    ...known.filter(({ service, index }) => !taken.has(service) && !taken.has(index)),
    ...changed,
  ];
}
