// Sums the edge history by reporting host and service, so that a canary upgrade can compare some hosts with the others.

import * as z from "zod";
import {
  type HostTraffic,
  type TrafficRow,
  trafficRow,
} from "#agent/api/messages/upgrade-report.ts";
import { EDGE_REPORT_INTERVAL_MS } from "#agent/api/session/edges.ts";
import type { HostTrafficRequest } from "#agent/api/session/upgrades.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { weighCalls } from "#agent/contracts/health/call-outcome.ts";
import { BULK_BYTES_MAX, type OtherServers } from "#registry/peers/other-servers.ts";
import {
  type EdgeRecord,
  FIELD,
  FIELDS,
  requestCounts,
  type Window,
  windowBefore,
} from "./edge-record.ts";

/** A wave reverts if a server misses it, so it is longer than a dashboard's. */
const DEADLINE_MS = 5_000;

export interface HostTrafficDeps {
  readonly edges: { readonly records: Iterable<EdgeRecord> };
  readonly others: OtherServers;
  readonly clock: Clock;
}

/** The traffic at all servers. Fails if one is missing, so that no wave passes unobserved. */
export async function meshHostTraffic(
  deps: HostTrafficDeps,
  body: HostTrafficRequest,
): Promise<Result<HostTraffic, string>> {
  const query = { topic: "host-traffic", body, schema: z.array(trafficRow), freshMs: 0 };
  const { shares, missing } = await deps.others.withinQuota(() =>
    deps.others.query({ ...query, deadlineMs: DEADLINE_MS, bytesMax: BULK_BYTES_MAX }),
  );
  if (missing.length > 0) return err(missing.join(" "));
  const rows = sumRows([...hostTraffic(deps, body), ...shares.flatMap(({ share }) => share)]);
  return ok({ windowSeconds: body.windowSeconds, rows, otherServers: shares.length });
}

/** This server's traffic, in at most one row for each record. Omits rows without calls and errors. */
export function hostTraffic(
  { edges, clock }: HostTrafficDeps,
  { hosts, windowSeconds }: HostTrafficRequest,
): TrafficRow[] {
  const named = new Set(hosts);
  const window = windowBefore(clock.wallMs(), windowSeconds * 1_000, EDGE_REPORT_INTERVAL_MS);
  const rows: TrafficRow[] = [];
  const sum = new Float64Array(FIELDS);
  const field = (name: keyof typeof FIELD): number => sum[FIELD[name]] ?? 0;
  for (const record of edges.records) {
    record.sum(sum.fill(0), window);
    const calls = field("requests") + field("opened");
    const counts = requestCounts(sum);
    const { harm, neutral } = weighCalls(counts, "upgrade");
    const errors = harm + field("broken");
    const responses = field("responses");
    const { harm: drainHarm, neutral: rejected } = weighCalls(counts, "drain");
    const faults = drainHarm + field("failedDials") + field("stalls");
    if (calls + errors + responses + faults === 0) continue;
    const { reporter, service } = record.facts;
    const host = named.has(record.host)
      ? { host: record.host, activeSlots: activeSlots(record, window) }
      : {};
    const waits = field("waitSeconds") > 0 && { waitSeconds: field("waitSeconds") };
    rows.push({
      ...host,
      ...waits,
      reporter,
      service,
      calls,
      errors,
      neutral,
      responses,
      faults,
      rejected,
    });
  }
  return sumRows(rows);
}

function activeSlots(record: EdgeRecord, window: Window): number {
  const sum = new Float64Array(FIELDS);
  let active = 0;
  for (let slot = window.firstSlot; slot < window.endSlot; slot++) {
    record.sum(sum.fill(0), { ...window, firstSlot: slot, endSlot: slot + 1 });
    const successes =
      weighCalls(requestCounts(sum), "upgrade").success + (sum[FIELD.responses] ?? 0);
    active = successes >= 1 ? active + 1 : 0;
  }
  return active;
}

function sumRows(rows: readonly TrafficRow[]): TrafficRow[] {
  const alike = Map.groupBy(rows, (row) => JSON.stringify([row.host, row.reporter, row.service]));
  return [...alike.values()].map((some) =>
    some.reduce((a, b) => ({
      ...a,
      calls: a.calls + b.calls,
      errors: a.errors + b.errors,
      neutral: (a.neutral ?? 0) + (b.neutral ?? 0),
      responses: (a.responses ?? 0) + (b.responses ?? 0),
      faults: (a.faults ?? 0) + (b.faults ?? 0),
      rejected: (a.rejected ?? 0) + (b.rejected ?? 0),
      ...(b.waitSeconds && { waitSeconds: (a.waitSeconds ?? 0) + b.waitSeconds }),
      activeSlots: Math.max(a.activeSlots ?? 0, b.activeSlots ?? 0),
    })),
  );
}
