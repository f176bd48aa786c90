// Reconciles the ServiceEntries of one namespace. It changes only those with this mesh's label.
import { isDeepStrictEqual } from "node:util";
import { messageOf } from "#agent/base/errors.ts";
import type { ExportedService } from "#registry/model/exported-services.ts";
import { type ClusterApi, hasStatus, type WrittenEntry } from "./cluster-api.ts";
import { buildPassthroughEntries } from "./passthrough-entries.ts";
import {
  buildServiceEntry,
  type EntrySettings,
  entryNameOf,
  OWNER_LABEL,
  type ServiceEntry,
  type StoredEntry,
} from "./service-entry.ts";
import type { ExportProblem } from "./writer-lease.ts";

const NOT_OWNED = {
  message: "the entry lacks this mesh's label, so its hosts cannot become endpoints",
  hint: "delete that ServiceEntry",
};

interface SyncDeps extends EntrySettings {
  readonly api: ClusterApi;
  /** Checked before each write. */
  mayWrite(): boolean;
}

export interface SyncResult {
  readonly problems: ExportProblem[];
  /** A write failed, or was skipped. */
  needsRetry: boolean;
}

export const describeFailure = (place: string, cause: unknown): ExportProblem => ({
  place,
  message: `the export is not updated: ${messageOf(cause)}`,
  hint: cause instanceof Error && "hint" in cause ? String(cause.hint) : "see the server's log",
});

/** Rejects if the entries cannot be listed. One failed write does not stop the others. */
export async function syncNamespace(
  namespace: string,
  services: readonly ExportedService[],
  deps: SyncDeps,
): Promise<SyncResult> {
  const entries = await deps.api.listEntries(namespace);
  const { owned = [], foreign = [] } = Object.groupBy(entries, ({ metadata }) =>
    metadata.labels[OWNER_LABEL] === deps.meshId ? "owned" : "foreign",
  );
  const stored = new Map(owned.map((entry) => [entry.metadata.name, entry]));
  const writer = new EntryWriter(namespace, stored, deps);
  const { result } = writer;
  const exported = services.filter((service) => {
    const name = entryNameOf(service);
    const rival = foreign.find(
      ({ metadata, spec }) => metadata.name === name || spec.hosts.includes(service.host),
    );
    result.problems.push(...findProblems(service, rival));
    // An existing entry stays current, or a rival could freeze its endpoints.
    return service.ports.length > 0 && !service.isHeadless && (!rival || stored.has(name));
  });
  const build = (service: ExportedService) =>
    buildServiceEntry(service, stored.get(entryNameOf(service)), deps);

  // An address enters its passthrough entry before it is an endpoint, and leaves it afterwards.
  const listed = new Set(owned.flatMap(addressesIn));
  const wanted = exported.map(build).flatMap(addressesIn);
  const passthrough = buildPassthroughEntries(
    wanted,
    namespace,
    deps.meshId,
    (name) => stored.get(name)?.spec.addresses.filter((address) => listed.has(address)) ?? [],
  );
  const usable = new Set(listed);
  for (const entry of passthrough) {
    const { name } = entry.metadata;
    const place = `ServiceEntry ${namespace}/${name}`;
    if (foreign.some(({ metadata }) => metadata.name === name))
      result.problems.push({ place, ...NOT_OWNED });
    else if (await writer.write(place, entry))
      for (const address of entry.spec.addresses) usable.add(address);
  }
  for (const service of exported) {
    const entry = build(service);
    entry.spec.endpoints = entry.spec.endpoints.filter(({ address }) => usable.has(address));
    await writer.write(service.host, entry);
  }
  await writer.deleteOthers(listed);
  return result;
}

const addressesIn = ({ spec }: StoredEntry | ServiceEntry): string[] =>
  spec.endpoints.flatMap(({ address }) => address ?? []);

/** Makes the changes of one sync, and collects their failures. */
class EntryWriter {
  readonly result: SyncResult = { problems: [], needsRetry: false };
  readonly #namespace: string;
  readonly #unwanted: Map<string, StoredEntry>;
  readonly #deps: SyncDeps;

  constructor(namespace: string, stored: ReadonlyMap<string, StoredEntry>, deps: SyncDeps) {
    this.#namespace = namespace;
    this.#unwanted = new Map(stored);
    this.#deps = deps;
  }

  /** Resolves to true if the cluster has the entry. */
  write(place: string, entry: WrittenEntry): Promise<boolean> {
    const stored = this.#unwanted.get(entry.metadata.name);
    this.#unwanted.delete(entry.metadata.name);
    return this.#attempt(place, () => writeEntry(this.#namespace, entry, stored, this.#deps.api));
  }

  /** Passthrough entries go last, because a failed change may have left the `listed` endpoints. */
  async deleteOthers(listed: ReadonlySet<string>): Promise<void> {
    const { services = [], passthrough = [] } = Object.groupBy(
      this.#unwanted.values(),
      ({ spec }) => (spec["resolution"] === "NONE" ? "passthrough" : "services"),
    );
    for (const entry of services) await this.#delete(entry);
    for (const entry of passthrough)
      if (!this.result.needsRetry || !entry.spec.addresses.some((address) => listed.has(address)))
        await this.#delete(entry);
  }

  #delete(entry: StoredEntry): Promise<boolean> {
    const place = `ServiceEntry ${this.#namespace}/${entry.metadata.name}`;
    return this.#attempt(place, () => this.#deps.api.deleteEntry(this.#namespace, entry));
  }

  async #attempt(place: string, change: () => Promise<unknown>): Promise<boolean> {
    try {
      if (this.#deps.mayWrite()) return await change().then(() => true);
    } catch (cause) {
      if (!hasStatus(cause, 409)) this.result.problems.push(describeFailure(place, cause));
    }
    this.result.needsRetry = true;
    return false;
  }
}

async function writeEntry(
  namespace: string,
  entry: WrittenEntry,
  stored: StoredEntry | undefined,
  api: ClusterApi,
): Promise<void> {
  // Istio rejects endpoints beside a selector, and an apply cannot remove another client's field.
  if (stored === undefined || "workloadSelector" in stored.spec) {
    if (stored !== undefined) await api.deleteEntry(namespace, stored);
    await api.createEntry(namespace, entry);
  } else if (!has(stored.spec, entry.spec) || !has(stored.metadata.labels, entry.metadata.labels))
    await api.applyEntry(namespace, entry, stored.metadata.resourceVersion);
}

const has = (stored: Record<string, unknown>, wanted: object): boolean =>
  Object.entries(wanted).every(([field, value]) => isDeepStrictEqual(stored[field], value));

function* findProblems(service: ExportedService, rival: StoredEntry | undefined) {
  const { host: place, namespace, omittedPorts } = service;
  if (rival !== undefined)
    yield {
      place,
      message: `the ServiceEntry ${namespace}/${rival.metadata.name} of another owner conflicts with the export`,
      hint: "delete that ServiceEntry, or rename the service",
    };
  if (omittedPorts.length > 0)
    yield {
      place,
      message: `the export omits ports that only some endpoints have: ${omittedPorts.slice(0, 8).join(", ")}`,
      hint: "declare the same ports in all Workloads that export the service",
    };
  if (service.isHeadless)
    yield {
      place,
      message: "the service is not exported, because a Workload declares it headless",
      hint: "export a second service that is not headless",
    };
}
