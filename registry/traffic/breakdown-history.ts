// Stores each service's traffic by version, endpoint and route for an hour
// (docs/design/telemetry.md). A row sums all hosts' reports, so the number of rows does not grow
// with the number of clients. Hosts are not trusted: a name that the configuration does not explain
// counts as OTHER.

import type { BreakdownSample } from "#agent/api/messages/edge-report.ts";
import { LOCAL_REPLY, OTHER } from "#agent/api/session/breakdown.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { MINUTE_MS, MINUTES, TrafficRecord } from "./edge-record.ts";

/** Each is as large as an edge: see EDGES_MAX. */
export const ROWS_MAX = 5_000;
/** Limit on the rows that one host has created, so that it cannot displace the others. */
export const ROWS_PER_HOST_MAX = 1_000;

export type RowKey = Pick<BreakdownSample, "service" | "by" | "name">;
export const rowId = ({ service, by, name }: RowKey): string => `${service} ${by} ${name}`;

interface Row {
  readonly key: RowKey;
  readonly creator: string;
  readonly record: TrafficRecord;
}

export class BreakdownHistory {
  /** When a sample was last dropped at a limit. Wall-clock. */
  droppedAtMs = Number.NEGATIVE_INFINITY;
  readonly #rows = new Map<string, Row>();
  readonly #created = new Map<string, number>();
  #sweptMinute = 0;

  get rows(): Iterable<Row> {
    return this.#rows.values();
  }

  /** The sample covers [fromMs, toMs), and its service must exist. */
  add(host: string, sample: BreakdownSample, facts: MeshIndex, fromMs: number, toMs: number): void {
    this.#forgetOld(toMs);
    const { service, by, name } = sample;
    const row = this.#rowFor({ service, by, name: isKnown(sample, facts) ? name : OTHER }, host);
    if (row === undefined) this.droppedAtMs = toMs;
    else {
      row.record.reportedAtMs = toMs;
      row.record.add(sample, fromMs, toMs);
    }
  }

  #rowFor(key: RowKey, creator: string): Row | undefined {
    const known = this.#rows.get(rowId(key));
    const created = this.#created.get(creator) ?? 0;
    if (known !== undefined || created >= ROWS_PER_HOST_MAX || this.#rows.size >= ROWS_MAX)
      return known;
    const row = { key, creator, record: new TrafficRecord() };
    this.#rows.set(rowId(key), row);
    this.#created.set(creator, created + 1);
    return row;
  }

  #forgetOld(nowMs: number): void {
    const minute = Math.floor(nowMs / MINUTE_MS);
    if (minute === this.#sweptMinute) return;
    this.#sweptMinute = minute;
    this.#created.clear();
    for (const [id, { creator, record }] of this.#rows) {
      if (Math.abs(nowMs - record.reportedAtMs) > MINUTES * MINUTE_MS) this.#rows.delete(id);
      else this.#created.set(creator, (this.#created.get(creator) ?? 0) + 1);
    }
  }
}

const BUILT_IN_ROUTES = [LOCAL_REPLY, "default", "direct"];

function isKnown({ service, by, name }: RowKey, facts: MeshIndex): boolean {
  if (!/^[ -~]+$/.test(name)) return false;
  if (by === "route")
    return BUILT_IN_ROUTES.includes(name) || titlesOf(facts).has(name.split(":", 1)[0] ?? "");
  // Agents compile and resolve the endpoints of a ServiceEntry, so the catalog may lack them.
  if (!service.endsWith(".mesh")) return /^[\w.:/[\]-]+$/.test(name);
  const endpoints = facts.endpointsOf(service);
  if (by === "endpoint") return endpointsByName(endpoints).has(name);
  return name === UNKNOWN || versionsOf(endpoints).has(name);
}

function memoized<K extends object, V>(compute: (key: K) => V): (key: K) => V {
  const cache = new WeakMap<K, V>();
  return (key) => {
    if (!cache.has(key)) cache.set(key, compute(key));
    return cache.get(key) as V;
  };
}

const titlesOf = memoized(
  ({ resources }: MeshIndex) =>
    new Set(resources.map(({ metadata }) => `${metadata.namespace}/${metadata.name}`)),
);

const versionsOf = memoized(
  (endpoints: readonly CatalogEndpoint[]) =>
    new Set(endpoints.map(({ labels }) => labels["version"])),
);

/** Indexes a service's endpoints by `ADDRESS:PORT`. */
export const endpointsByName = memoized((endpoints: readonly CatalogEndpoint[]) => {
  const named = new Map<string, CatalogEndpoint>();
  for (const one of endpoints)
    for (const address of [one.address, ...(one.otherAddresses ?? [])])
      for (const { targetPort } of one.ports)
        named.set(`${address.includes(":") ? `[${address}]` : address}:${targetPort}`, one);
  return named;
});
