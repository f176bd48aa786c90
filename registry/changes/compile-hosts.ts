// Dry compile: the last check before a change is stored. Runs the agents' compiler on the
// configuration that each host would receive if it supported every field.

import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import { type Compiled, type CompileInput, compile } from "#agent/policy/compile/compile.ts";
import {
  PortAllocator,
  SLOTS_PER_BLOCK,
  SlotAllocator,
} from "#agent/policy/compile/inputs/allocators.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import type { TaskReport } from "#registry/model/task-report.ts";
import type { Publication } from "#registry/model/units.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { Slice } from "./dry-compile-slice.ts";
import { isLocal, isLocalProblem, serviceScopeKeys } from "./host-classes.ts";

/**
 * Compiling for every host of a large mesh would block the server. Beyond this limit, the affected
 * hosts and the first others represent all, since hosts differ only in their workloads.
 */
export const COMPILED_HOSTS_MAX = 32;
/** An agent's default number of slots. */
export const SLOTS_MAX = 1 << 20;

export interface Candidate {
  readonly state: MeshState;
  readonly catalog: CatalogView;
  readonly publication: Publication;
  readonly mesh: MeshSettings;
  readonly taskReport?: TaskReport;
}

/**
 * Namespace writers may use half of the slots. The rest is reserved for admins and joining hosts.
 */
export const WRITER_SLOTS_MAX = SLOTS_MAX / 2;

export interface DryCompileResult {
  /** The problems of all hosts, deduplicated. */
  readonly problems: readonly Problem[];
  /** The shared counters that each host needs. */
  readonly slotCounts: ReadonlyMap<string, number>;
}

/**
 * Services and documents to compile before yielding to the event loop, so that pings are still
 * served.
 */
const ITEMS_PER_ITERATION_MAX = 2_000;

/**
 * Beyond this many services, only one host per service scope compiles them. The others compile only
 * their own Workloads and policies.
 */
const FEW_SERVICES_MAX = 200;

interface DryCompileOptions {
  /** Absent: each host's whole configuration is compiled. */
  readonly slice?: Slice | undefined;
  readonly work?: WorkMeter | undefined;
  readonly fewServicesMax?: number;
}

/** Dry-compiles the candidate for each host. Rejects with WorkExceeded at the limit of `work`. */
export async function dryCompile(
  candidate: Candidate,
  hosts: readonly string[],
  { slice, work, fewServicesMax = FEW_SERVICES_MAX }: DryCompileOptions = {},
): Promise<DryCompileResult> {
  const found = new Map<string, Problem>();
  const slotCounts = new Map<string, number>();
  const { catalog, publication } = candidate;
  const services = slice ? catalog.services.filter(slice.hasService) : catalog.services;
  const shared = slice?.sharedOf(publication.sharedDocuments) ?? publication.sharedDocuments;
  const scopeOf =
    services.length > fewServicesMax ? serviceScopeKeys(publication) : (host: string) => host;
  const slotsOfScope = new Map<string, number>();
  let items = 0;
  for (const name of hosts) {
    if (items > ITEMS_PER_ITERATION_MAX) {
      await new Promise((resolve) => setImmediate(resolve));
      items = 0;
    }
    const all = [...shared, ...publication.scopedDocumentsFor(name)];
    const documents = slice?.documentsOf(name, all) ?? all;
    const scope = scopeOf(name);
    const common = slotsOfScope.get(scope);
    const part =
      common === undefined
        ? { resources: documents, services }
        : { resources: documents.filter(isLocal), services: [] };
    work?.beginStep();
    const spentBefore = work?.spent ?? 0;
    const { problems, slotCount } = dryCompileHost(candidate, name, part, work);
    items += part.services.length + part.resources.length + (work?.spent ?? 0) - spentBefore;
    for (const problem of problems.filter((one) => common === undefined || isLocalProblem(one)))
      found.set(problemKey(problem), problem);
    slotsOfScope.set(scope, common ?? slotCount);
    slotCounts.set(name, (common ?? 0) + slotCount);
  }
  return { problems: [...found.values()], slotCounts };
}

/** Dry-compiles the candidate for one host. */
export function dryCompileHost(
  { state, mesh, catalog, publication }: Candidate,
  name: string,
  part?: Pick<CompileInput, "resources" | "services">,
  work?: WorkMeter,
): Compiled & { readonly slotCount: number } {
  const slots = new SlotAllocator(0, SLOTS_MAX).draft();
  const compiled = compile(
    {
      epoch: state.epoch,
      version: state.version,
      mesh,
      host: { name, addresses: state.hosts.find((host) => host.name === name)?.addresses ?? [] },
      resources: part?.resources ?? publication.documentsFor(name),
      services: part?.services ?? catalog.services,
      endpoints: part?.services.length === 0 ? new Map() : catalog.endpoints,
      released: catalog.released,
      slots,
      ports: new PortAllocator().draft(),
    },
    work,
  );
  return { ...compiled, slotCount: slots.allocated.size * SLOTS_PER_BLOCK };
}

export const problemKey = ({ document, path, reason }: Problem): string =>
  JSON.stringify([document, path, reason]);

/**
 * Picks the hosts to dry-compile for, affected ones first. A mesh without hosts gets a placeholder
 * host that runs nothing.
 */
export function hostsToCompile(state: MeshState, changed: readonly ResourceDocument[]): string[] {
  const namespaces = new Set(changed.map(({ metadata }) => metadata.namespace));
  const hosts = new Set<string>();
  const add = (name: string): void => void (hosts.size < COMPILED_HOSTS_MAX && hosts.add(name));
  const addNamed = (isTouched: (namespace: string) => boolean): void => {
    for (const { document } of state.resources) {
      if (hosts.size === COMPILED_HOSTS_MAX) return;
      if (document.kind === "Workload" && isTouched(document.metadata.namespace))
        readWorkload(document).hosts.forEach(add);
    }
  };
  addNamed((namespace) => namespaces.has(namespace));
  for (const { name } of state.hosts) add(name);
  addNamed(() => true);
  return hosts.size === 0 ? ["-"] : [...hosts];
}
