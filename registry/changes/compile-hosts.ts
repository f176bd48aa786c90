// Dry compile: the last check before a change is stored. Runs the agents' compiler on the
// configuration that each host would receive if it supported every field.

import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import { batchesOf, mapInSlices, nextIteration, pauseAfter } from "#agent/io/slices.ts";
import { type Compiled, compile } from "#agent/policy/compile/compile.ts";
import {
  PortAllocator,
  SLOTS_PER_BLOCK,
  SlotAllocator,
} from "#agent/policy/compile/inputs/allocators.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { sortSources } from "#agent/policy/compile/inputs/sources.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { documentsOf, isRouting, ofKind } from "#registry/model/document-index.ts";
import { indexer } from "#registry/model/incremental.ts";
import type { TaskReport } from "#registry/model/task-report.ts";
import type { Publication } from "#registry/model/units.ts";
import { findRow } from "#registry/store/sorted-rows.ts";
import type { MeshState } from "#registry/store/store.ts";
import { TABLES } from "#registry/store/store.ts";
import { representatives, type Slice } from "./dry-compile-slice.ts";
import { isLocal, isLocalProblem, serviceScopeKeys, workloadRoles } from "./host-classes.ts";
import { labelsIn, type Part, partOf } from "./mesh-parts.ts";
import { referencedNames } from "./rule-references.ts";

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
const ITEMS_PER_ITERATION_MAX = 200;

/**
 * Beyond this many services, only one host per service scope compiles them. The others compile only
 * their own Workloads and policies.
 */
const FEW_SERVICES_MAX = 200;

/** Of a host's many services, one compile takes those with this many labels. */
const LABELS_PER_COMPILE = 50;

interface DryCompileOptions {
  /** Absent: each host's whole configuration is compiled. */
  readonly slice?: Slice | undefined;
  readonly work?: WorkMeter | undefined;
  readonly fewServicesMax?: number;
  readonly labelsPerCompile?: number;
}

/** Dry-compiles the candidate for each host. Rejects with WorkExceeded at the limit of `work`. */
export async function dryCompile(
  candidate: Candidate,
  hosts: readonly string[],
  {
    slice,
    work,
    fewServicesMax = FEW_SERVICES_MAX,
    labelsPerCompile = LABELS_PER_COMPILE,
  }: DryCompileOptions = {},
): Promise<DryCompileResult> {
  const found = new Map<string, Problem>();
  const slotCounts = new Map<string, number>();
  const { catalog, publication } = candidate;
  const slotsOfScope = new Map<string, number>();
  let items = 0;
  const compilePart = async (name: string, part: Part) => {
    items += part.services.length + part.resources.length;
    if (items > ITEMS_PER_ITERATION_MAX) {
      await nextIteration();
      items = part.services.length + part.resources.length;
    }
    work?.beginStep();
    const spentBefore = work?.spent ?? 0;
    const { problems, slotKeys } = dryCompileHost(candidate, name, part, work);
    items += (work?.spent ?? 0) - spentBefore;
    return { problems, slotKeys: [...slotKeys] };
  };
  const partsFor = (name: string) => {
    const sliced = slice?.partFor(candidate, name);
    const services = sliced?.services ?? catalog.services;
    const isMany = services.length > fewServicesMax;
    const scope = isMany ? serviceScopeKeys(publication)(name) : name;
    if (slotsOfScope.has(scope)) {
      const entries = ofKind(publication.resources, "ServiceEntry");
      const all = sliced?.resources ?? [...publication.withoutRoutingFor(name), ...entries];
      return { scope, parts: [{ resources: all.filter(isLocal), services: [] }] };
    }
    const whole = sliced ?? { resources: publication.documentsFor(name), services };
    return { scope, parts: isMany ? partsOf(candidate, name, whole, labelsPerCompile) : [whole] };
  };
  // In a large mesh, the first reading of all documents must not be one step.
  if (slice === undefined)
    await mapInSlices(batchesOf(publication.resources), readAhead, (some) => some.length);
  for (const name of hosts) {
    const { scope, parts } = partsFor(name);
    if (slice === undefined) await pauseAfter(publication.resources.length);
    const common = slotsOfScope.get(scope);
    const results: Awaited<ReturnType<typeof compilePart>>[] = [];
    for (const part of parts) results.push(await compilePart(name, part));
    const problems = results.flatMap((result, at) =>
      result.problems.filter((one) => (isLocalProblem(one) ? at === 0 : common === undefined)),
    );
    for (const problem of problems) found.set(problemKey(problem), problem);
    const slotCount = new Set(results.flatMap(({ slotKeys }) => slotKeys)).size * SLOTS_PER_BLOCK;
    slotsOfScope.set(scope, common ?? slotCount);
    slotCounts.set(name, (common ?? 0) + slotCount);
  }
  return { problems: [...found.values()], slotCounts };
}

function readAhead(documents: readonly ResourceDocument[]): void {
  sortSources(documents, new ProblemList());
  documents.forEach(referencedNames);
}

/**
 * Splits a compile, so that it can yield to the event loop. Only the first part has all the host's
 * Workloads and policies. The others have one client of each kind.
 */
function* partsOf(
  candidate: Candidate,
  host: string,
  whole: Part,
  labelsMin: number,
): Iterable<Part> {
  const local = whole.resources.filter((one) => !isRouting(one));
  yield partOf(candidate, local, []);
  const clients = [
    ...local.filter(({ kind }) => kind !== "Workload" && kind !== "AuthorizationPolicy"),
    ...representatives(
      candidate.publication.workloadsOn(host),
      workloadRoles(candidate.publication),
    ),
  ];
  // Each part repeats the rules that affect all services, which must at most double the work.
  const size = Math.max(labelsMin, partOf(candidate, clients, []).services.length);
  const labels = labelsIn(whole);
  for (let at = 0; at < labels.length; at += size)
    yield partOf(candidate, clients, labels.slice(at, at + size));
}

/** Dry-compiles the candidate for one host. */
export function dryCompileHost(
  { state, mesh, catalog, publication }: Candidate,
  name: string,
  part?: Part,
  work?: WorkMeter,
): Compiled & { readonly slotKeys: Iterable<string> } {
  const slots = new SlotAllocator(0, SLOTS_MAX).draft();
  const compiled = compile(
    {
      epoch: state.epoch,
      version: state.version,
      mesh,
      host: { name, addresses: findRow(state.hosts, TABLES.hosts, name)?.addresses ?? [] },
      resources: part?.resources ?? publication.documentsFor(name),
      services: part?.services ?? catalog.services,
      endpoints: part?.services.length === 0 ? new Map() : catalog.endpoints,
      released: catalog.released,
      slots,
      ports: new PortAllocator().draft(),
    },
    work,
  );
  return { ...compiled, slotKeys: slots.allocated.keys() };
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
  const addNamed = (workloads: readonly ResourceDocument[]): void => {
    for (const workload of workloads) {
      if (hosts.size === COMPILED_HOSTS_MAX) return;
      readWorkload(workload).hosts.forEach(add);
    }
  };
  const workloads = ofKind(documentsOf(state.resources), "Workload");
  for (const namespace of [...namespaces].sort()) addNamed(byNamespace(workloads)(namespace));
  for (const { name } of state.hosts) add(name);
  addNamed(workloads);
  return hosts.size === 0 ? ["-"] : [...hosts];
}

const byNamespace = indexer(({ metadata }: ResourceDocument) => [metadata.namespace]);
