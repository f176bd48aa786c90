// The last question before a change is stored: does every agent's compiler take it? Asked with the compiler the agents run, on
// what each host would be sent if it knew all of it.
import { readWorkload } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { MeshSettings } from "../../agent/api/session/session.ts";
import type { Problem } from "../../agent/base/result.ts";
import { type CompileInput, compile } from "../../agent/policy/compile/compile.ts";
import {
  PortAllocator,
  SLOTS_PER_BLOCK,
  SlotAllocator,
} from "../../agent/policy/compile/inputs/allocators.ts";
import type { CatalogView } from "../catalog/catalog.ts";
import type { Publication } from "../model/units.ts";
import type { MeshState } from "../store/store.ts";
import type { Slice } from "./dry-compile-slice.ts";
import { isLocal, isLocalProblem, serviceScopeKeys } from "./host-classes.ts";

/** Compiling for every host of a large mesh would block the server: beyond this many, those the change touches and the first
 *  of the others stand for all, since hosts differ only in the workloads they run. */
export const COMPILED_HOSTS_MAX = 32;
/** As many slots as an agent's default. */
export const SLOTS_MAX = 1 << 20;

export interface Candidate {
  readonly state: MeshState;
  readonly catalog: CatalogView;
  readonly publication: Publication;
  readonly mesh: MeshSettings;
}

/** Writers leave the other half to admins and to hosts that join. */
export const WRITER_SLOTS_MAX = SLOTS_MAX / 2;

export interface DryCompileResult {
  /** Those of all hosts, each once. */
  readonly problems: readonly Problem[];
  /** The shared counters that each host needs. */
  readonly slotCounts: ReadonlyMap<string, number>;
}

/** Services and documents that a trial compiles before it lets the event loop answer pings. */
const ITEMS_PER_ITERATION_MAX = 2_000;

/** Beyond this many services, one host of each outlook is compiled with them, and the others only with their own Workloads and policies. */
const FEW_SERVICES_MAX = 200;

/** Without a slice it compiles all that each host is sent. */
export async function dryCompile(
  candidate: Candidate,
  hosts: readonly string[],
  slice?: Slice,
  fewServicesMax = FEW_SERVICES_MAX,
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
    items += part.services.length + part.resources.length;
    const { problems, slotCount } = dryCompileHost(candidate, name, part);
    for (const problem of problems.filter((one) => common === undefined || isLocalProblem(one)))
      found.set(problemKey(problem), problem);
    slotsOfScope.set(scope, common ?? slotCount);
    slotCounts.set(name, (common ?? 0) + slotCount);
  }
  return { problems: [...found.values()], slotCounts };
}

/** One host's compile. */
export function dryCompileHost(
  { state, mesh, catalog, publication }: Candidate,
  name: string,
  part?: Pick<CompileInput, "resources" | "services">,
): { readonly problems: readonly Problem[]; readonly slotCount: number } {
  const slots = new SlotAllocator(0, SLOTS_MAX).draft();
  const { problems } = compile({
    epoch: state.epoch,
    version: state.version,
    mesh,
    host: { name, addresses: state.hosts.find((host) => host.name === name)?.addresses ?? [] },
    resources: part?.resources ?? publication.documentsFor(name),
    services: part?.services ?? catalog.services,
    endpoints: part?.services.length === 0 ? new Map() : catalog.endpoints,
    slots,
    ports: new PortAllocator().draft(),
  });
  return { problems, slotCount: slots.allocated.size * SLOTS_PER_BLOCK };
}

export const problemKey = ({ document, path, reason }: Problem): string =>
  JSON.stringify([document, path, reason]);

/** A mesh without hosts is compiled for a caller that runs nothing. */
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
