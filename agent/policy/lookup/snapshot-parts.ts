// Lazy unpacking of a large mesh's services (docs/design/config-push.md). A part holds services
// that refer only to each other, with their clusters and endpoints. Opening a part appends them to
// the lists of a private copy of the snapshot, so existing indices stay valid.
import type { Cluster, Endpoint } from "#agent/policy/clusters.ts";
import type { SidecarScope } from "#agent/policy/local-workload.ts";
import { idsAt, idsOf, readRow } from "#agent/policy/packed-table.ts";
import { hiddenKey, type Service, type Snapshot } from "#agent/policy/snapshot.ts";
import { overrideReadiness } from "./readiness.ts";

/** Indices are relative to the part. */
export interface Part extends Pick<Snapshot, "services" | "clusters" | "endpoints"> {
  /** SidecarScope.hides for each entry of SnapshotParts.viewers. */
  readonly hides: readonly (readonly [viewer: string, keys: readonly number[]])[];
}

/**
 * Returns the first label of a lower-case host, which all names of a service share. Every wildcard
 * yields `*`.
 */
export function labelOf(host: string): string {
  if (host.startsWith("*")) return "*";
  const dot = host.indexOf(".");
  return dot < 0 ? host : host.slice(0, dot);
}

/** Keys that find a part, besides the labels of its services. */
export const PART_KEYS = {
  address: (address: string): string => `at ${address}`,
  endpoint: (address: string, port: number): string => `at ${address} ${port}`,
  meshEndpoint: (address: string, port: number): string => `mesh ${address} ${port}`,
  /** The address is empty for a client behind another network's gateway. */
  caller: (identity: string, address = ""): string => `by ${identity} ${address}`,
  lookup: (name: string): string => `dns ${name}`,
};

export function keysOf(part: Part): string[] {
  const keys = addressKeysOf(part);
  for (const { host, vip4, vip6 } of part.services) {
    keys.push(labelOf(host));
    for (const vip of [vip4, vip6]) if (vip !== undefined) keys.push(PART_KEYS.address(vip));
  }
  return [...keys, ...part.endpoints.flatMap(endpointKeysOf)];
}

function endpointKeysOf({ address, otherAddresses = [], port, mesh, lookup }: Endpoint): string[] {
  const keys = lookup === undefined ? [] : [PART_KEYS.lookup(address)];
  if (mesh === undefined) return keys;
  keys.push(PART_KEYS.caller(mesh.identity, mesh.gateways === undefined ? address : ""));
  if (!mesh.isShared)
    for (const one of [address, ...otherAddresses]) keys.push(PART_KEYS.meshEndpoint(one, port));
  return keys;
}

/** The keys for all addresses except virtual IPs. */
function addressKeysOf({ services, endpoints }: Omit<Part, "hides">): string[] {
  const keys: string[] = [];
  for (const { addresses = [], ports } of services)
    for (const address of addresses)
      keys.push(
        PART_KEYS.address(address),
        ...ports.map(({ port }) => PART_KEYS.endpoint(address, port)),
      );
  for (const { address, otherAddresses = [], port, mesh } of endpoints)
    if (!mesh?.isShared)
      for (const one of [address, ...otherAddresses]) keys.push(PART_KEYS.endpoint(one, port));
  return keys;
}

export type Renumbering = Record<"service" | "cluster" | "endpoint", (index: number) => number>;

/**
 * Returns a deep copy with every index into a snapshot's lists replaced. Indices are recognised by
 * their field names.
 */
export function renumbered<T>(value: T, to: Renumbering): T {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((item) => renumbered(item, to)) as T;
  const copy = { ...value } as Record<string, unknown>;
  for (const name in copy) {
    const field = copy[name];
    if (typeof field === "number") copy[name] = numberAt(name, field, to);
    else if ((name === "endpoints" || name === "unreadyEndpoints") && Array.isArray(field))
      copy[name] = field.map(to.endpoint);
    else if (typeof field === "object") copy[name] = renumbered(field, to);
  }
  return copy as T;
}

function numberAt(name: string, number: number, to: Renumbering): number {
  if (number < 0) return number;
  if (name === "cluster" || name === "bare") return to.cluster(number);
  return name === "service" || name === "within" ? to.service(number) : number;
}

/** Maximum number of keys remembered as opened, because clients can make up any number. */
const OPENED_KEYS_MAX = 4_096;

export class OpenedSnapshot {
  /** Its lists grow as parts are opened. Without parts, it is the original snapshot. */
  readonly snapshot: Snapshot;
  readonly #opened = new Set<number>();
  readonly #openedKeys = new Set<string>();

  constructor(snapshot: Snapshot) {
    const { parts, host, workloads, services, clusters, endpoints } = snapshot;
    const own = <T extends SidecarScope>(client: T, at: number): T =>
      parts?.limited.includes(parts.viewers[at] ?? "") === true
        ? { ...client, hides: [...(client.hides ?? [])] }
        : client;
    this.snapshot =
      parts === undefined
        ? snapshot
        : {
            ...snapshot,
            host: own(host, 0),
            workloads: workloads.map((workload, at) => own(workload, at + 1)),
            services: [...services],
            clusters: [...clusters],
            endpoints: [...endpoints],
          };
  }

  /** Opens all parts that have the key. Returns true if the lists grew. */
  open(key: string): boolean {
    const { parts } = this.snapshot;
    if (parts === undefined || this.#openedKeys.has(key)) return false;
    if (this.#openedKeys.size >= OPENED_KEYS_MAX) this.#openedKeys.clear();
    this.#openedKeys.add(key);
    return this.openIds(idsAt(parts.table, key));
  }

  openIds(ids: readonly number[]): boolean {
    const { parts, readinessOverrides } = this.snapshot;
    const count = this.#opened.size;
    for (const id of ids) {
      const part = parts && !this.#opened.has(id) ? readRow<Part>(parts.table, id) : undefined;
      if (part === undefined) continue;
      this.#opened.add(id);
      this.#append(readinessOverrides ? overrideReadiness(part, readinessOverrides) : part);
    }
    return this.#opened.size > count;
  }

  #append({ hides, ...part }: Part): void {
    const { services, clusters, endpoints, host, workloads, parts } = this.snapshot;
    const [service, cluster, endpoint] = [services.length, clusters.length, endpoints.length];
    const to: Renumbering = {
      service: (index) => service + index,
      cluster: (index) => cluster + index,
      endpoint: (index) => endpoint + index,
    };
    // The constructor copied these lists, so they are safe to modify.
    for (const one of part.services) (services as Service[]).push(renumbered(one, to));
    for (const one of part.clusters) (clusters as Cluster[]).push(renumbered(one, to));
    for (const one of part.endpoints) (endpoints as Endpoint[]).push(one);
    for (const [viewer, keys] of hides)
      [host, ...workloads].forEach((client, at) => {
        if (parts?.viewers[at] !== viewer) return;
        for (const key of keys) (client.hides as number[]).push(key + hiddenKey(service, 0));
      });
  }
}

/** Returns the snapshot with the parts of that key opened. */
export function snapshotWith(snapshot: Snapshot, key: string): Snapshot {
  const opened = new OpenedSnapshot(snapshot);
  opened.open(key);
  return opened.snapshot;
}

/** Returns the snapshot with all parts opened. The cost grows with the mesh. */
export function wholeSnapshot(snapshot: Snapshot): Snapshot {
  if (snapshot.parts === undefined) return snapshot;
  const ids = idsOf(snapshot.parts.table).sort((a, b) => a - b);
  return snapshotOf(snapshot, ids);
}

function snapshotOf(snapshot: Snapshot, ids: readonly number[]): Snapshot {
  const opened = new OpenedSnapshot(snapshot);
  opened.openIds(ids);
  const { parts: _, ...plain } = opened.snapshot;
  return plain;
}

/**
 * Reduces two versions to the parts that share an address and port with some change. Their address
 * diff equals that of the whole versions. Returns undefined if the versions share no parts.
 */
export function changedParts(
  before: Snapshot,
  after: Snapshot,
): readonly [before: Snapshot, after: Snapshot] | undefined {
  const [old, now] = [before.parts?.table, after.parts?.table];
  if (old === undefined || now === undefined || old.dictionary !== now.dictionary) return undefined;
  const changed = [snapshotOf(before, idsOf(old, now)), snapshotOf(after, idsOf(now, old))];
  // The redirect lists no plaintext endpoint, and thousands of services may share one.
  const listed = changed.map(({ services, clusters, endpoints }) => {
    return { services, clusters, endpoints: endpoints.filter(({ mesh }) => mesh !== undefined) };
  });
  const keys = [...new Set(listed.flatMap(addressKeysOf))];
  const sharing = (table: typeof old): number[] => keys.flatMap((key) => idsAt(table, key));
  return [snapshotOf(before, sharing(old)), snapshotOf(after, sharing(now))];
}
