// Reconciles the ServiceEntries of one namespace. It changes only those with this mesh's label.
import { isDeepStrictEqual } from "node:util";
import { messageOf } from "#agent/base/errors.ts";
import type { ExportedService } from "#registry/model/exported-services.ts";
import { type ClusterApi, hasStatus } from "./cluster-api.ts";
import {
  buildServiceEntry,
  type EntrySettings,
  entryNameOf,
  OWNER_LABEL,
  type StoredEntry,
} from "./service-entry.ts";
import type { ExportProblem } from "./writer-lease.ts";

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
  const unwanted = new Map(owned.map((entry) => [entry.metadata.name, entry]));
  const result: SyncResult = { problems: [], needsRetry: false };
  const attempt = async (place: string, write: () => Promise<unknown>): Promise<void> => {
    try {
      if (deps.mayWrite()) await write();
      else result.needsRetry = true;
    } catch (cause) {
      result.needsRetry = true;
      if (!hasStatus(cause, 409)) result.problems.push(describeFailure(place, cause));
    }
  };
  for (const service of services) {
    const name = entryNameOf(service);
    const stored = unwanted.get(name);
    const rival = foreign.find(
      ({ metadata, spec }) => metadata.name === name || spec.hosts.includes(service.host),
    );
    result.problems.push(...findProblems(service, rival));
    // An existing entry stays current, or a rival could freeze its endpoints.
    if (service.ports.length === 0 || service.isHeadless || (rival && !stored)) continue;
    unwanted.delete(name);
    await attempt(service.host, () => writeEntry(service, stored, deps));
  }
  for (const [name, entry] of unwanted)
    await attempt(`ServiceEntry ${namespace}/${name}`, () =>
      deps.api.deleteEntry(namespace, entry),
    );
  return result;
}

async function writeEntry(
  service: ExportedService,
  stored: StoredEntry | undefined,
  deps: SyncDeps,
): Promise<void> {
  const { api } = deps;
  const { namespace } = service;
  const entry = buildServiceEntry(service, stored, deps);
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
