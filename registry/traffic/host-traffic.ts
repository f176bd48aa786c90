// Sums the edge history by reporting host and service, so that a canary upgrade can compare some hosts with the others.
import { EDGE_REPORT_INTERVAL_MS } from "#agent/api/session/edges.ts";
import type { HostTraffic, HostTrafficRequest, TrafficRow } from "#agent/api/session/upgrades.ts";
import { type EdgeRecord, FIELD, FIELDS, windowBefore } from "./edge-record.ts";

/** Returns at most one row for each record. Rows without calls and errors are left out. */
export function hostTraffic(
  records: Iterable<EdgeRecord>,
  { hosts, windowSeconds }: HostTrafficRequest,
  nowMs: number,
): HostTraffic {
  const named = new Set(hosts);
  const window = windowBefore(nowMs, windowSeconds * 1_000, EDGE_REPORT_INTERVAL_MS);
  const rows = new Map<string, TrafficRow>();
  const sum = new Float64Array(FIELDS);
  const field = (name: keyof typeof FIELD): number => sum[FIELD[name]] ?? 0;
  for (const record of records) {
    record.sum(sum.fill(0), window);
    const calls = field("requests") + field("opened");
    const errors = field("failed") + field("refused") + field("broken");
    if (calls + errors === 0) continue;
    const { reporter, service } = record.facts;
    const of = { ...(named.has(record.host) ? { host: record.host } : {}), reporter, service };
    const key = JSON.stringify(of);
    const before = rows.get(key) ?? { calls: 0, errors: 0 };
    rows.set(key, { ...of, calls: before.calls + calls, errors: before.errors + errors });
  }
  return { windowSeconds, rows: [...rows.values()] };
}
