// Builds the metrics that an agent exports: the series of its data threads, and gauges of its state
// at export time.
import type { AgentCertificate, AgentStatus } from "#agent/api/session/admin.ts";
import { helpOf } from "./metric-help.ts";
import { processFamilies } from "./process-metrics.ts";
import { type Family, FamilySums, familyOf, type Relabel, type TableView } from "./prometheus.ts";
import { isOverflow } from "./series.ts";

export interface AgentFacts {
  readonly tables: readonly TableView[];
  readonly status: AgentStatus;
  readonly isReady: boolean;
  readonly connectionsMax: number;
  readonly certificates: readonly AgentCertificate[];
}

/**
 * Series summed before yielding to other tasks. A full table has 14,000 series and takes about 200
 * ms.
 */
const SERIES_PER_BATCH = 1_000;

export async function threadFamilies(
  tables: readonly TableView[],
  relabel: Relabel,
): Promise<Family[]> {
  const sums = new FamilySums();
  for (const { memory, series } of tables)
    for (let from = 0; from < series.length; from += SERIES_PER_BATCH) {
      sums.add({ memory, series: series.slice(from, from + SERIES_PER_BATCH) }, relabel);
      await new Promise((resolve) => setImmediate(resolve));
    }
  return sums.families.map((family) => ({ ...family, help: helpOf(family.name) }));
}

export function stateFamilies(facts: AgentFacts): Family[] {
  const { status, certificates, tables } = facts;
  const gauge = (name: string, help: string, value: number | boolean): Family =>
    familyOf(name, "gauge", help, Number(value));
  const times = (name: string, help: string, field: "issuedAtMs" | "notAfterMs"): Family =>
    familyOf(
      name,
      "gauge",
      help,
      certificates.map((one) => [{ identity: one.identity }, one[field] / 1_000]),
    );
  const hasOverflowed = tables.some(({ series }) => series.some((one) => isOverflow(one.labels)));
  return [
    ...processFamilies("proxy", status.agentVersion),
    gauge(
      "ironmesh_agent_ready",
      "1 while /healthz/ready returns 200, or fails only for a drain.",
      facts.isReady,
    ),
    gauge(
      "ironmesh_agent_connected",
      "1 if the agent has a session with a config server.",
      status.server.isConnected,
    ),
    gauge(
      "ironmesh_config_rejected",
      "1 if the agent rejected the newest version.",
      status.problems.length > 0,
    ),
    gauge(
      "ironmesh_state_write_failed",
      "1 if the agent cannot write a state file, so a restart would use older state.",
      status.warnings.some(({ code }) => code === "state_write_failed"),
    ),
    gauge(
      "ironmesh_open_connections",
      "Open connections from apps and peers.",
      status.openConnections,
    ),
    gauge(
      "ironmesh_open_connections_limit",
      "The value of --connections-max.",
      facts.connectionsMax,
    ),
    gauge("ironmesh_data_threads", "Running data threads.", status.workers),
    gauge(
      "ironmesh_series_overflow",
      "1 if a series table is full, so new series lose labels.",
      hasOverflowed,
    ),
    familyOf(
      "ironmesh_data_threads_replaced_total",
      "counter",
      "Data threads that crashed or stalled.",
      status.threadsReplaced,
    ),
    times(
      "ironmesh_certificate_issued_timestamp_seconds",
      "When the agent got the certificate.",
      "issuedAtMs",
    ),
    times(
      "ironmesh_certificate_expiry_timestamp_seconds",
      "When the certificate expires.",
      "notAfterMs",
    ),
  ];
}

/**
 * Converts a duration in milliseconds to seconds, as in Istio's older metric, which `promtool check
 * metrics` accepts.
 */
export function inSeconds(family: Family): Family {
  if (!family.name.endsWith("_duration_milliseconds")) return family;
  const samples = family.samples.map(({ labels, buckets, cells }) => ({
    labels,
    buckets: buckets?.map((bound) => bound / 1_000),
    cells: cells.map((cell, at) => (at === cells.length - 1 ? cell / 1_000 : cell)),
  }));
  return { ...family, name: family.name.replace(/milliseconds$/, "seconds"), samples };
}
