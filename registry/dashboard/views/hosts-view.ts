// Builds the dashboard's host data: the facts of `meshctl status` and `meshctl host list`, each
// agent's own report, and its traffic.

import type { HostReport } from "#agent/api/messages/host-report.ts";
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import type {
  CertificateRow,
  HostPage,
  HostRow,
  HostsPage,
} from "#agent/api/operator/page-views.ts";
import { isNotice } from "#agent/api/session/admin.ts";
import { drainedText, WHOLE_HOST } from "#agent/api/session/drain.ts";
import { type StatusDeps, taskReportOf } from "#registry/diagnose/status-routes.ts";
import { workloadsByHost } from "#registry/hosts/lost-workloads.ts";
import { withoutUrlSecrets } from "#registry/model/redact.ts";
import { hostStatuses, withSession } from "#registry/push/host-statuses.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import { coveredSeconds, FIELD, FIELDS } from "#registry/traffic/edge-record.ts";
import type { MeshTraffic, WindowTraffic } from "#registry/traffic/mesh-traffic.ts";
import type { Reported } from "./agent-reports.ts";
import { type CertificatesDeps, certificatesOfHost } from "./certificates-view.ts";
import { type MeshReports, meshReports } from "./host-share.ts";

/** The list shows only a host's worst problem, truncated to this length. */
const LISTED_CHARS_MAX = 200;
const TASK_ERRORS_MAX = 20;

export interface HostsDeps
  extends CertificatesDeps,
    Pick<StatusDeps, "mesh" | "meshSessions" | "members" | "flappingAddress"> {
  readonly traffic: MeshTraffic;
  /** Hosts with a session at another server. It may reject. */
  seenByOthers(): Promise<Iterable<string>>;
}

export async function hostsPage(deps: HostsDeps): Promise<HostsPage> {
  const [collected, state] = [await collect(deps), await deps.store.state()];
  const hosts = (await rowsOf(state, state.hosts, collected, deps)).map((row) => ({
    ...row,
    problems: row.problems.slice(0, 1).map((text) => text.slice(0, LISTED_CHARS_MAX)),
  }));
  const taskErrors = (await taskReportOf(deps)).problems
    .filter(({ severity }) => severity === "error")
    .slice(0, TASK_ERRORS_MAX)
    .map(({ document, reason }) => `${document}: ${reason}`);
  return {
    nowMs: deps.clock.wallMs(),
    version: state.version,
    hosts,
    taskErrors,
    missing: collected.missing,
  };
}

/** Undefined: the mesh has no such host. */
export async function hostPage(name: string, deps: HostsDeps): Promise<HostPage | undefined> {
  const isMember = (await deps.store.state()).hosts.some((host) => host.name === name);
  if (!isMember) return undefined;
  const [collected, state] = [await collect(deps, name), await deps.store.state()];
  const record = state.hosts.find((host) => host.name === name);
  const [host] = record ? await rowsOf(state, [record], collected, deps) : [];
  if (record === undefined || host === undefined) return undefined;
  const { joinedAtMs, serviceAccounts, group } = record;
  return {
    nowMs: deps.clock.wallMs(),
    version: state.version,
    host,
    joinedAtMs,
    serviceAccounts,
    group: group?.name,
    certificates: certificatesOfHost(record, collected.reports.get(name), deps),
    missing: collected.missing,
  };
}

type Collected = MeshReports & { readonly calls: ReadonlyMap<string, HostRow["calls"]> };

async function collect(deps: HostsDeps, only?: string): Promise<Collected> {
  const [reports, traffic] = await Promise.all([
    meshReports(deps, only),
    deps.traffic.lastMinute(),
  ]);
  const missing = [...new Set([...reports.missing, ...traffic.missing])];
  return { ...reports, missing, calls: callsByHost(traffic) };
}

async function rowsOf(
  state: MeshState,
  hosts: readonly HostRecord[],
  { reports, remote, calls }: Collected,
  deps: HostsDeps,
): Promise<HostRow[]> {
  // While Consul is unavailable, those hosts count as not connected.
  const elsewhere = new Set(deps.hub.hasPeers ? await deps.seenByOthers().catch(() => []) : []);
  const statuses = hostStatuses({ epoch: state.epoch, hosts }, deps);
  const since = new Map(deps.hub.statuses().map((one) => [one.host, one.since]));
  const workloads = workloadsByHost(state);
  return hosts.map((record, i): HostRow => {
    const { name, addresses, labels = {} } = record;
    const known = { name, addresses, labels, workloads: workloads.get(name) ?? [] };
    const shared = remote.get(name);
    const status = withSession(statuses[i] as HostStatus, shared?.status);
    const { isConnected, agentVersion, ackedVersion: configVersion } = status;
    if (!isConnected && elsewhere.has(name))
      return { ...known, session: "elsewhere", health: "idle", problems: [] };
    const reported = isConnected ? reports.get(name) : undefined;
    const certificates = certificatesOfHost(record, reported, deps);
    const absence = since.has(name) ? "disconnected" : "unseen";
    return {
      ...known,
      agentVersion,
      configVersion,
      sinceMs: shared?.sinceMs ?? since.get(name),
      session: isConnected ? "connected" : absence,
      calls: isConnected ? (calls.get(name) ?? { inbound: 0, outbound: 0 }) : undefined,
      ...evaluateHealth(status, reported, certificates, state.version),
    };
  });
}

function evaluateHealth(
  status: HostStatus,
  reported: Reported | undefined,
  certificates: readonly CertificateRow[],
  version: number,
): Pick<HostRow, "certificate" | "report" | "noReport" | "health" | "problems"> {
  const report = reported?.ok ? reported.value : undefined;
  const own = certificates.find(({ kind }) => kind === "host");
  const late = (wanted: string, message: string): string[] =>
    certificates.flatMap((one) =>
      one.state === wanted ? `the certificate of ${one.name} ${message}` : [],
    );
  const failures = [
    ...failuresOf(status, report),
    ...reportedWarnings(status, true),
    ...late("expired", "has expired"),
  ];
  const warnings = [
    ...(status.drained ? [`drained: ${drainedText(status.drained)}`] : []),
    ...late("overdue", "was not renewed in time"),
    ...warningsOf(status, report, version),
  ];
  const otherwise = report === undefined ? "idle" : "ok";
  return {
    certificate: own && { notAfterMs: own.notAfterMs, state: own.state },
    report: report && figuresOf(report),
    noReport: reported?.ok === false ? reported.error : undefined,
    health: failures.length > 0 ? "failing" : warnings.length > 0 ? "degraded" : otherwise,
    problems: [...failures, ...warnings].map((one) => withoutUrlSecrets(one)),
  };
}

const figuresOf = ({ problems: _, certificates: __, ...figures }: HostReport) => figures;

const reportedWarnings = ({ warnings = [] }: HostStatus, isOutage: boolean): string[] =>
  warnings
    .filter((warning) => !isNotice(warning))
    .filter(({ unavailable }) => Boolean(unavailable) === isOutage)
    .map(({ message, hint }) => `the agent reports: ${message}; next: ${hint}`);

function failuresOf(
  { isConnected, drained, nack, clockAheadMs }: HostStatus,
  report?: HostReport,
): string[] {
  const isUnredirected = report?.redirect.isApplied === false && report.redirect.backend !== "none";
  return [
    !isConnected &&
      !drained?.includes(WHOLE_HOST) &&
      "the agent is not connected: run `meshctl check` on the host",
    isUnredirected && "the redirect rules are not applied: run `meshctl check` on the host",
    nack !== undefined && `the agent rejected version ${nack.version}: ${nack.reasons.join("; ")}`,
    clockAheadMs !== undefined &&
      `the host gets no traffic, because its clock is off by ${Math.round(clockAheadMs / 1_000)} s`,
  ].filter((text) => text !== false);
}

function warningsOf(status: HostStatus, report: HostReport | undefined, version: number): string[] {
  const {
    isConnected,
    ackedVersion = 0,
    nack,
    failClosed: closed = [],
    copies = [],
    flappingAddress,
  } = status;
  const isBehind = isConnected && nack === undefined && ackedVersion < version;
  return [
    ...(report?.problems ?? []).map((text) => `the agent reports: ${text}`),
    ...reportedWarnings(status, false),
    ...closed.map(
      ({ document }) => `the agent cannot enforce all of ${document} and fails closed: upgrade it`,
    ),
    ...copies.map(({ address }) => `a clone of this machine at ${address} is rejected`),
    ...(flappingAddress
      ? [`the host keeps changing its address, last to ${flappingAddress.address}`]
      : []),
    ...(isBehind ? [`the agent has not acknowledged version ${version} yet`] : []),
  ];
}

function callsByHost({ records, window, sinceMs }: WindowTraffic): Collected["calls"] {
  const seconds = coveredSeconds(window, sinceMs) || 1;
  const calls = new Map<string, { inbound: number; outbound: number }>();
  const sum = new Float64Array(FIELDS);
  for (const record of records) {
    record.sum(sum.fill(0), window);
    const own = calls.get(record.host) ?? { inbound: 0, outbound: 0 };
    const count = (sum[FIELD.requests] ?? 0) + (sum[FIELD.opened] ?? 0);
    own[record.facts.reporter === "source" ? "outbound" : "inbound"] += count / seconds;
    calls.set(record.host, own);
  }
  return calls;
}
