// Diffs a source's report against its stored part, and returns the change for the store. Pure. All
// limits on what a source may add are enforced here, and a source can change only its own part.
import {
  type DiscoveredEndpoint,
  type DiscoveredService,
  type DiscoveredTask,
  isShard,
  REGISTRY_SOURCE,
  serviceKey,
  sourceOf,
  taskKey,
} from "#agent/api/operator/discovered.ts";
import { readTaskWorkload } from "#agent/api/resource.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { advertisableAddress, advertisableHostName } from "#registry/catalog/addresses.ts";
import { diffRows } from "#registry/catalog/diff-rows.ts";
import { DISCOVERED_PORTS_MAX } from "#registry/catalog/discovered.ts";
import { serviceHostOf } from "#registry/catalog/draft.ts";
import { fairShares } from "#registry/catalog/fair-shares.ts";
import { selectsTask } from "#registry/catalog/task-selection.ts";
import { REUSE_AFTER_MS, VIRTUAL_ADDRESSES_MAX } from "#registry/catalog/virtual-addresses.ts";
import { findRow } from "#registry/store/sorted-rows.ts";
import type { DiscoveredChange, MeshState } from "#registry/store/store.ts";
import type { Part } from "./source.ts";

export const SERVICES_MAX = 2_000;
/**
 * Limit for all sources except the registry's Consul. A service uses two config units,
 * of which an agent of 0.1.0 takes 25,000, and applies need some too.
 */
export const ALL_SERVICES_MAX = 4_000;
export const TASKS_MAX = 20_000;
/**
 * Limits per source and for all sources, except the registry's Consul. Each endpoint uses one of an
 * agent's 209,000 counter blocks.
 */
export const SOURCE_ENDPOINTS_MAX = 20_000;
const ALL_ENDPOINTS_MAX = 60_000;
/** Limits on endpoints with a host name, for every source. Each uses 17 counter blocks. */
export const SOURCE_HOST_NAMES_MAX = 2_000;
const ALL_HOST_NAMES_MAX = 4_000;
/** Limit per service or shard, whose endpoints must fit into one config unit of 1 MiB. */
export const ENDPOINTS_MAX = 2_000;
const ENDPOINT_BYTES_MAX = 600_000;
const LABEL = /^[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?$/;

type Stored = Pick<MeshState, "discovered" | "tasks" | "allocations" | "resources">;

export interface PartChange {
  readonly change: DiscoveredChange;
  readonly notes: readonly string[];
  /** Tasks that are added, removed or changed. */
  readonly changedTasks: readonly DiscoveredTask[];
}

export const storedPart = (
  source: string,
  { discovered, tasks = [] }: Stored,
): Part & { readonly tasks: readonly DiscoveredTask[] } => ({
  services: discovered.filter((service) => sourceOf(service) === source),
  tasks: tasks.filter((task) => task.source === source),
  notes: [],
});

/** The rows that differ between the stored part of `source` and `part`. */
export function changeOfPart(source: string, part: Part, state: Stored, nowMs: number): PartChange {
  const notes = [...part.notes];
  const before = storedPart(source, state);
  const shards = Map.groupBy(part.services.filter(isShard), fullName);
  const found = admitted(
    source,
    withoutShards(part.services),
    { ...state, discovered: withoutShards(state.discovered) },
    nowMs,
    notes,
  )
    .flatMap((service) => [service, ...(shards.get(fullName(service)) ?? [])])
    .map((row) => ({ ...bounded(row, notes), ...(source === REGISTRY_SOURCE ? {} : { source }) }));
  const named = withinHostNameShare(source, found, state, notes);
  const services = source === REGISTRY_SOURCE ? named : withinShare(source, named, state, notes);
  if (part.tasks.length > TASKS_MAX)
    notes.push(`only ${TASKS_MAX} of ${part.tasks.length} tasks are read`);
  const tasks = selectedFirst(
    part.tasks.map((task) => ({ ...task, source })),
    state,
  ).slice(0, TASKS_MAX);
  const ofServices = difference(before.services, services, serviceKey);
  const ofTasks = difference(before.tasks, tasks, taskKey);
  const change = {
    putDiscovered: ofServices.put,
    removeDiscovered: ofServices.gone.map(serviceKey),
    putTasks: ofTasks.put,
    removeTasks: ofTasks.gone.map(taskKey),
  };
  return { change, notes, changedTasks: [...ofTasks.put, ...ofTasks.gone] };
}

/**
 * Like changeOfPart(), for a cluster whose report `written` is stored. It reads only the rows that
 * are other objects in `part`. Undefined: a service comes or goes, or a limit may apply.
 */
export function changeSince(
  source: string,
  written: Part,
  part: Part,
  state: Stored,
): PartChange | undefined {
  if (part.services[0]?.isKubernetes !== true) return undefined;
  const { gone, added } = diffRows(written.services, part.services);
  const namesIn = (rows: readonly DiscoveredService[]) => withoutShards(rows).map(fullName).join();
  if (namesIn(gone) !== namesIn(added)) return undefined;
  if (
    Math.max(countEndpoints(written.services), countEndpoints(part.services)) >
    endpointShare(source, state)
  )
    return undefined;
  const storedAs = (row: DiscoveredService) =>
    findRow(state.discovered, serviceKey, serviceKey({ ...row, source }));
  const isAdmitted = ({ shard: _, ...service }: DiscoveredService) =>
    storedAs(service) !== undefined;
  if (!added.every(isAdmitted)) return undefined;
  const notes = [...part.notes];
  const rows = added.map((row) => ({ ...bounded(row, notes), source }));
  const changed = difference(
    [...gone, ...added].flatMap((row) => storedAs(row) ?? []),
    rows,
    serviceKey,
  );
  const change = { putDiscovered: changed.put, removeDiscovered: changed.gone.map(serviceKey) };
  return { change, notes, changedTasks: [] };
}

/**
 * Orders selected tasks first. Another framework's tasks must not displace those with an identity,
 * whose ports would then be unprotected.
 */
function selectedFirst(
  tasks: readonly DiscoveredTask[],
  { resources }: Stored,
): readonly DiscoveredTask[] {
  if (tasks.length <= TASKS_MAX) return tasks;
  const rules = resources.flatMap(({ document }) =>
    document.kind === "TaskWorkload" ? readTaskWorkload(document) : [],
  );
  const groups = Map.groupBy(tasks, (task) =>
    task.isNode ? rules.length : rules.findIndex((rule) => selectsTask(rule, task)),
  );
  const unselected = groups.get(-1) ?? [];
  groups.delete(-1);
  return [...[...groups.values()].sort((a, b) => a.length - b.length).flat(), ...unselected];
}

const ofOtherSources = (source: string, { discovered }: Pick<Stored, "discovered">) =>
  discovered.filter((one) => one.source !== undefined && one.source !== source);

const withoutShards = (rows: readonly DiscoveredService[]) => rows.filter((row) => !isShard(row));

const countEndpoints = (rows: readonly DiscoveredService[]): number =>
  rows.reduce((sum, { endpoints }) => sum + endpoints.length, 0);

const endpointShare = (source: string, state: Stored): number =>
  Math.min(SOURCE_ENDPOINTS_MAX, ALL_ENDPOINTS_MAX - countEndpoints(ofOtherSources(source, state)));

/** If a source has too many endpoints, truncates the largest services of its largest owners. */
function withinShare(
  source: string,
  rows: readonly DiscoveredService[],
  state: Stored,
  notes: string[],
): readonly DiscoveredService[] {
  const owners = [...Map.groupBy(rows, ({ owner }) => owner).values()];
  const shares = fairShares(owners.map(countEndpoints), endpointShare(source, state));
  return owners.flatMap((own, i) => truncate(own, shares[i] ?? 0, notes));
}

/** Unready endpoints go first, because a service with a waypoint has only a few ready ones. */
function truncate(
  rows: readonly DiscoveredService[],
  endpointsMax: number,
  notes: string[],
): readonly DiscoveredService[] {
  const services = [...Map.groupBy(rows, fullName)];
  const shares = fairShares(
    services.map(([, own]) => countEndpoints(own)),
    endpointsMax,
  );
  return services.flatMap(([name, own], i) => {
    let left = shares[i] ?? 0;
    if (left < countEndpoints(own))
      notes.push(`service ${name}: sources have too many endpoints, so only ${left} are used`);
    const ready = own.flatMap(({ endpoints }) => endpoints.filter(({ isUnready }) => !isUnready));
    let unreadyLeft = left - ready.length;
    return own.flatMap((row) => {
      const endpoints = row.endpoints.filter(
        ({ isUnready }) => (isUnready ? unreadyLeft-- : left--) > 0,
      );
      return isShard(row) && endpoints.length === 0 ? [] : { ...row, endpoints };
    });
  });
}

/** Like withinShare(), for the endpoints that have host names. */
function withinHostNameShare(
  source: string,
  services: readonly DiscoveredService[],
  { discovered }: Stored,
  notes: string[],
): readonly DiscoveredService[] {
  const countOf = ({ endpoints }: DiscoveredService) =>
    endpoints.filter(({ isHostName }) => isHostName).length;
  const others = discovered.filter((service) => sourceOf(service) !== source);
  const used = others.reduce((sum, service) => sum + countOf(service), 0);
  const shares = fairShares(
    services.map(countOf),
    Math.min(SOURCE_HOST_NAMES_MAX, ALL_HOST_NAMES_MAX - used),
  );
  return services.map((service, i) => {
    let left = shares[i] ?? 0;
    if (countOf(service) <= left) return service;
    notes.push(
      `service ${fullName(service)}: too many endpoints have host names, so only ${left} are used`,
    );
    return {
      ...service,
      endpoints: service.endpoints.filter(({ isHostName }) => !isHostName || left-- > 0),
    };
  });
}

/** The store drops undefined fields, which only the slower comparison ignores. */
const isSame = (stored: unknown, row: unknown): boolean =>
  isSameJson(stored, row) || isSameJson(stored, JSON.parse(JSON.stringify(row)));

function difference<T>(before: readonly T[], now: readonly T[], keyOf: (row: T) => string) {
  const known = new Map(before.map((row) => [keyOf(row), row]));
  const keys = new Set(now.map(keyOf));
  return {
    put: now.filter((row) => !isSame(known.get(keyOf(row)), row)),
    gone: before.filter((row) => !keys.has(keyOf(row))),
  };
}

const fullName = ({ namespace = "default", name }: DiscoveredService): string =>
  `${namespace}/${name}`;

/**
 * Filters services by name ownership and quota. The source that had a name first retains it, and
 * stored services take precedence over new ones.
 */
function admitted(
  source: string,
  found: readonly DiscoveredService[],
  { discovered, allocations }: Stored,
  nowMs: number,
  notes: string[],
): DiscoveredService[] {
  const holders = new Map(discovered.map((one) => [fullName(one), sourceOf(one)]));
  const storedCount = found.filter((one) => holders.get(fullName(one)) === source).length;
  const others = source === REGISTRY_SOURCE ? 0 : ofOtherSources(source, { discovered }).length;
  let capacity = Math.min(SERVICES_MAX, ALL_SERVICES_MAX - others) - storedCount;
  const reserved = allocations.filter(
    ({ freedAtMs = nowMs }) => nowMs - freedAtMs < REUSE_AFTER_MS,
  );
  let addresses = addressesFor(source, reserved);
  // A service that returns within a day still has its address.
  const addressed = new Set(reserved.map(({ service }) => service));
  const needsAddress = ({ name, namespace = "default" }: DiscoveredService): boolean =>
    !addressed.has(serviceHostOf(name, namespace));
  return found.flatMap((service) => {
    const holder = holders.get(fullName(service));
    let reason = refusalOf(service);
    if (holder !== undefined && holder !== source)
      reason = `source ${holder} already has a service of that name`;
    else if (reason === undefined && holder === undefined && capacity-- < 1)
      reason = "sources have too many services";
    else if (
      reason === undefined &&
      holder === undefined &&
      needsAddress(service) &&
      addresses-- < 1
    )
      reason =
        "this source has used up its share of virtual addresses; a removed service keeps its own for a day";
    if (reason !== undefined) {
      notes.push(`service ${fullName(service)} is left out: ${reason}`);
      return [];
    }
    return service;
  });
}

/**
 * How many more virtual IPs the source may take. Sources share half of all; the rest is for
 * declared services. A source never holds more than remain free in that half, so its churn leaves
 * capacity for the others (dynamic thresholds: Choudhury and Hahne, IEEE/ACM ToN 1998).
 */
function addressesFor(source: string, reserved: Stored["allocations"]): number {
  const own = reserved.filter((one) => one.source === source).length;
  return Math.floor((VIRTUAL_ADDRESSES_MAX / 2 - reserved.length - own) / 2);
}

function refusalOf({ name, namespace = "default" }: DiscoveredService): string | undefined {
  if (!LABEL.test(name) || !LABEL.test(namespace)) return "its name is not a DNS label";
  const isReserved = name === "localhost" || namespace === SYSTEM_NAMESPACE;
  return isReserved ? "its name is reserved" : undefined;
}

/** Sorts, deduplicates and limits the endpoints, and drops those that other hosts cannot dial. */
function bounded(service: DiscoveredService, notes: string[]): DiscoveredService {
  const addNote = (what: string): void => void notes.push(`service ${fullName(service)}: ${what}`);
  const unique = new Map<string, DiscoveredEndpoint>();
  for (const endpoint of service.endpoints) {
    const { port, servicePort = 0, isUdp = false } = endpoint;
    const address = (endpoint.isHostName ? advertisableHostName : advertisableAddress)(
      endpoint.address,
    );
    const key = `${address} ${String(port).padStart(5, "0")} ${servicePort} ${isUdp}`;
    if (address === undefined) addNote(`other hosts cannot dial the address ${endpoint.address}`);
    else unique.set(key, { ...endpoint, address });
  }
  let bytes = 0;
  const endpoints = [...unique]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([, endpoint]) => endpoint)
    .filter((endpoint, i) => {
      bytes += JSON.stringify(endpoint).length;
      return i < ENDPOINTS_MAX && bytes < ENDPOINT_BYTES_MAX;
    });
  if (endpoints.length < unique.size)
    addNote(`only ${endpoints.length} of ${unique.size} endpoints are used`);
  const { ports } = service;
  if (ports === undefined) return { ...service, endpoints };
  if (ports.length > DISCOVERED_PORTS_MAX) addNote(`only ${DISCOVERED_PORTS_MAX} ports are used`);
  return { ...service, ports: ports.slice(0, DISCOVERED_PORTS_MAX), endpoints };
}
