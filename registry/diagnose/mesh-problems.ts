// Builds the mesh's one list of problems, which `meshctl status`, the dashboard and the alerts
// read (docs/design/telemetry.md). Pure. Every entry is an alarm, so a mere observation does not
// belong here.

import type { MeshProblem, Silence } from "#agent/api/operator/mesh-problem.ts";
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { isNotice } from "#agent/api/session/admin.ts";
import { WHOLE_HOST } from "#agent/api/session/drain.ts";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { interleave } from "#agent/base/interleave.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { type BlockedPath, blockedHosts, blockedPaths } from "#registry/push/blocked-hosts.ts";
import type { HostRefusal } from "#registry/push/host-refusals.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { affectedBy, type Incident } from "#registry/traffic/outages/incidents.ts";
import type { TrafficMonitor } from "#registry/traffic/outages/traffic-monitor.ts";
import { unreadyService } from "./endpoint-states.ts";
import { silencer } from "./silences.ts";

/** It also bounds the series of the metric. */
export const PROBLEMS_MAX = 240;
/** An agent's restart is shorter. */
const DEAD_MS_MIN = 10_000;
/** Gossip detects the loss of a host, and an agent its own error, this soon after traffic fails. */
const CAUSE_WITHIN_MS = 60_000;
const OTHER_HOSTS_MAX = 3;
const SERVER = "config server";
const CHECK_HOST = "run `meshctl check` on the host";

type Facts = Omit<MeshStatus, "problems">;

export interface ProblemInputs {
  readonly nowMs: number;
  /** Of connected clusters and partners. */
  readonly ofOtherMeshes?: readonly MeshProblem[];
  readonly gaps?: readonly MeshProblem[];
  readonly refusals?: readonly HostRefusal[];
  readonly incidents: readonly Incident[];
  readonly facts?: MeshIndex | undefined;
  readonly silences: readonly Silence[];
  readonly monitor: Pick<
    TrafficMonitor,
    "hasCarriedTraffic" | "hostsOf" | "isAbsent" | "gateways" | "isIncomplete"
  >;
  readonly members: readonly MemberReport[];
  recordOf(host: string): HostRecord | undefined;
}

/** Errors come first, and silenced problems last. */
export function listProblems(status: Facts, inputs: ProblemInputs): MeshProblem[] {
  const connected = status.hosts.filter(({ isConnected }) => isConnected);
  const ofHosts = [...refusedHosts(connected, inputs), ...absentHosts(status, inputs)];
  const ofAgents = agentProblems(connected, inputs.nowMs);
  const blocked = blockedHosts(blockedPaths(connected));
  const unready = unreadyServices(inputs);
  const byCause = groupByCause({ ofHosts, ofAgents, blocked, unready }, inputs);
  const joined = (problem: MeshProblem) => withIncidents(problem, byCause.get(problem));
  const groups = [
    [
      ...(inputs.monitor.isIncomplete ? [INCOMPLETE] : []),
      ...serverProblems(status, inputs.nowMs),
      ...(inputs.ofOtherMeshes ?? []),
    ],
    [...ofHosts, ...blocked.keys()].map(joined),
    connected.flatMap(sessionProblems),
    ofAgents.map(({ problem }) => joined(problem)),
    [
      ...[...unready.values()].map(joined),
      ...(byCause.get(undefined) ?? []).map(({ problem }) => problem),
    ],
    inputs.gaps ?? [],
  ];
  const withSilence = silencer(inputs.silences);
  // Each group has its own limit, so that the reports of hosts cannot displace other problems.
  return groups
    .flatMap((group) => bounded(group.map(withSilence), PROBLEMS_MAX / groups.length))
    .sort(byRank);
}

/**
 * An error of a host or server can cause that of traffic, so it keeps its place before it. Their
 * warnings harm no traffic yet.
 */
function rankOf({ severity, silence, edge }: MeshProblem): number {
  if (silence !== undefined) return 3;
  return severity === "error" ? 0 : edge === undefined ? 2 : 1;
}
const byRank = (a: MeshProblem, b: MeshProblem): number => rankOf(a) - rankOf(b);

/**
 * By node id, the services without a ready endpoint whose calls have a problem. So are those that select a
 * role, because no agent warns about their probes.
 */
function unreadyServices({
  facts,
  incidents,
}: ProblemInputs): Map<string | undefined, MeshProblem> {
  const called = new Set(
    incidents
      .filter(({ causes }) =>
        causes.some(({ cause, isUnreachable }) =>
          cause === "failing" ? isUnreachable : cause === "stopped",
        ),
      )
      .map(({ node }) => node),
  );
  const found = new Map<string | undefined, MeshProblem>();
  for (const service of facts?.services.values() ?? []) {
    const node = `service/${service.host}`;
    const [first] = facts?.endpoints.get(service.host) ?? [];
    const isWatched = called.has(node) || (first?.probedService !== undefined && !first.isDrained);
    const problem = isWatched && facts && unreadyService(service, facts);
    if (problem) found.set(node, problem);
  }
  return found;
}

interface KnownCauses {
  readonly ofHosts: readonly MeshProblem[];
  readonly ofAgents: readonly AgentProblem[];
  readonly blocked: ReadonlyMap<MeshProblem, readonly BlockedPath[]>;
  readonly unready: ReadonlyMap<string | undefined, MeshProblem>;
}

/** Groups the incidents by the known cause that explains them. Undefined: none does. */
function groupByCause(
  { ofHosts, ofAgents, blocked, unready }: KnownCauses,
  { incidents, monitor }: ProblemInputs,
): Map<MeshProblem | undefined, Incident[]> {
  const lost = new Map(ofHosts.filter(isLost).map((problem) => [problem.place, problem]));
  const errors = ofAgents.filter(({ problem }) => isError(problem)).slice(0, PROBLEMS_MAX);
  const cache = new Map<string, ReadonlySet<string>>();
  const hostsOf = (node: string): ReadonlySet<string> => {
    return cache.getOrInsertComputed(node, () => new Set(monitor.hostsOf(node)));
  };
  return Map.groupBy(incidents, ({ node, causes, problem: { sinceMs } }) => {
    const isSimultaneous = (cause: MeshProblem | undefined): boolean =>
      Math.abs(sinceMs - (cause?.sinceMs ?? 0)) <= CAUSE_WITHIN_MS;
    const losses = [...(node ? hostsOf(node) : [])].map((host) => lost.get(`host ${host}`));
    // A service with other hosts survives the loss of one, so only the time relates the two.
    const loss = losses.includes(undefined) ? losses.find(isSimultaneous) : losses[0];
    // A host could invent its error, so that explains only traffic that passes through the host.
    const isAtAnEnd = (hosts: ReadonlySet<string>): boolean =>
      causes.every(({ edge: { source, destination } }) =>
        [source, destination].some(({ id }) => !hostsOf(id).isDisjointFrom(hosts)),
      );
    // A response or a denial shows that those calls have crossed the network.
    const isBehind = ({ from, to }: BlockedPath): boolean =>
      causes.some(
        ({ edge, cause, isUnreachable }) =>
          (cause === "failing" ? isUnreachable : cause !== "denied" && cause !== "rejected") &&
          edge.hosts.has(from) &&
          hostsOf(edge.destination.id).has(to),
      );
    return (
      loss ??
      unready.get(node) ??
      blocked.entries().find(([, paths]) => paths.some(isBehind))?.[0] ??
      errors.find(({ problem, hosts }) => isSimultaneous(problem) && isAtAnEnd(hosts))?.problem
    );
  });
}

/** Lists the incidents' edges beneath the problem that caused them. */
function withIncidents(problem: MeshProblem, caused: readonly Incident[] | undefined): MeshProblem {
  if (caused === undefined) return problem;
  const hasError = [problem, ...caused.map((one) => one.problem)].some(isError);
  return {
    ...problem,
    severity: hasError ? "error" : "warning",
    sinceMs: problem.sinceMs ?? Math.min(...caused.map((one) => one.problem.sinceMs)),
    change: caused.find((one) => one.problem.change)?.problem.change,
    ...affectedBy(interleave(caused.map((one) => one.findings))),
  };
}

const isError = ({ severity }: MeshProblem): boolean => severity === "error";
const isLost = ({ code }: MeshProblem): boolean => code === "host_down" || code === "host_refused";

function bounded(problems: readonly MeshProblem[], countMax: number): readonly MeshProblem[] {
  if (problems.length <= countMax) return problems;
  const listed = problems.toSorted(byRank);
  const omitted = listed.splice(countMax - 1);
  const message = `${omitted.length} more problems are not listed`;
  const hint = "run `meshctl edges`, and read `hosts` in `meshctl status -o yaml`";
  const { severity = "warning", silence } = omitted[0] ?? {};
  return [
    ...listed,
    {
      ...withSeverity(severity)("list_truncated", "mesh", message, hint),
      ...(silence && { silence }),
    },
  ];
}

const withSeverity =
  (severity: MeshProblem["severity"]) =>
  (code: string, place: string, message: string, hint: string): MeshProblem => ({
    severity,
    code,
    place,
    message,
    hint,
  });
const error = withSeverity("error");
const warning = withSeverity("warning");

const INCOMPLETE = warning(
  "traffic_incomplete",
  SERVER,
  "the mesh has more edges than its limits allow, so this list may lack outages",
  "see the notes of `meshctl edges`, and alert on the agents' metrics too",
);

function serverProblems(status: Facts, nowMs: number): MeshProblem[] {
  const { storeFailure, taskProblems = [], caWarnings = [], credentialsEnding = [] } = status;
  const { missing = [], groupWarnings = [], auditFailures = [], sources = [] } = status;
  return [
    ...[storeFailure ?? []]
      .flat()
      .map(({ message, hint }) =>
        error("store_failed", SERVER, `the server rejects all changes: ${message}`, hint),
      ),
    ...taskProblems
      .filter(({ severity }) => severity === "error")
      .map(({ document = "tasks", reason }) =>
        error("task_unprotected", document, reason, "correct the task or its TaskWorkload"),
      ),
    ...caWarnings.map(({ message, hint }) => warning("ca_warning", "CA", message, hint)),
    ...credentialsEnding.map(({ name, notAfterMs, isOrdered, problem = "no order has ended" }) => {
      const expiry = `its certificate ${notAfterMs > nowMs ? "expires" : "expired"} at ${new Date(notAfterMs).toISOString()}`;
      return warning(
        "secret_expiring",
        `secret ${name}`,
        isOrdered ? `${expiry}, and its renewal by ACME is overdue: ${problem}` : expiry,
        isOrdered
          ? "check that the config server reaches the CA, and that the CA reaches the gateway's port 80"
          : `\`meshctl resource secret create ${name} --cert FILE --key FILE\` replaces it`,
      );
    }),
    ...missing.map((text) => warning("server_missing", SERVER, text, "run `meshctl server list`")),
    ...groupWarnings.map((text) =>
      warning("host_group", "hosts", text, "see `meshctl host list` and `meshctl host token list`"),
    ),
    ...auditFailures.map((text) =>
      warning("audit_sink_failed", SERVER, text, "check that collector"),
    ),
    ...sources
      .filter(({ state }) => state === "unreachable")
      .map(({ name, hint = "check that platform" }) =>
        warning(
          "source_unreachable",
          `source ${name}`,
          "the server cannot read it, and uses its last data",
          hint,
        ),
      ),
  ];
}

/** A connected host has been admitted since, or the refused machine was a copy of it. */
function refusedHosts(connected: readonly HostStatus[], inputs: ProblemInputs): MeshProblem[] {
  const refusals = new Map(inputs.refusals?.map((refusal) => [refusal.host, refusal]));
  for (const { name } of connected) refusals.delete(name);
  return [...refusals.values()].map(({ host, reason, hint }) =>
    (inputs.recordOf(host) === undefined ? warning : error)(
      "host_refused",
      `host ${host}`,
      `a config server refuses it: ${reason}`,
      hint ??
        `join it again with a token from \`meshctl host token create --host ${host}\`, or run \`meshctl host leave\` on it`,
    ),
  );
}

/** The hosts of a scaling group end without notice, and a drained host is under maintenance. */
const mayBeAbsent = (record: HostRecord | undefined) =>
  record?.removeAfterMs !== undefined || record?.drained?.includes(WHOLE_HOST);

function absentHosts({ hosts, missing }: Facts, inputs: ProblemInputs): MeshProblem[] {
  const { monitor, nowMs } = inputs;
  const members = new Map(inputs.members.map((member) => [member.name, member]));
  const absent = hosts
    .filter(({ name, isConnected }) => {
      const { status, sinceMs = nowMs } = members.get(name) ?? {};
      const isDead = status === "dead" && nowMs - sinceMs >= DEAD_MS_MIN;
      // The host may be connected to a server that did not respond.
      return !isConnected && (isDead || (missing === undefined && monitor.isAbsent(name)));
    })
    .map(({ name }) => name);
  const down = new Set(absent.filter((name) => members.get(name)?.status !== "alive"));
  const ofGateways = monitor.gateways
    .filter((gateway) => gateway.hosts.values().every((host) => down.has(host)))
    .map(({ namespace, name }) =>
      error(
        "gateway_down",
        `Workload ${namespace}/${name}`,
        "this gateway has no running host",
        "start one of its hosts, or delete the Workload",
      ),
    );
  // The latest failures come first, because the list may be truncated.
  absent.sort((a, b) => (members.get(b)?.sinceMs ?? 0) - (members.get(a)?.sinceMs ?? 0));
  const refused = new Set(inputs.refusals?.map(({ host }) => host));
  const ofHosts = absent.flatMap((name) => {
    if (refused.has(name) || mayBeAbsent(inputs.recordOf(name))) return [];
    const place = `host ${name}`;
    if (!down.has(name))
      return warning(
        "host_disconnected",
        place,
        "its agent runs, but reaches no config server, so its traffic is unknown",
        CHECK_HOST,
      );
    const problem = (monitor.hasCarriedTraffic(name) ? error : warning)(
      "host_down",
      place,
      "the host or its agent is down",
      `start it and ${CHECK_HOST}, or remove it with \`meshctl host remove ${name}\``,
    );
    return { ...problem, sinceMs: members.get(name)?.sinceMs };
  });
  return [...ofGateways, ...ofHosts];
}

function sessionProblems({ name, nack, failClosed, copies }: HostStatus): MeshProblem[] {
  const place = `host ${name}`;
  const hint = `run \`meshctl host describe ${name}\``;
  const { workloads: [workload] = [], others } = Object.groupBy(failClosed ?? [], ({ document }) =>
    document.startsWith("Workload ") ? "workloads" : "others",
  );
  return [
    nack && error("config_rejected", place, `its agent rejected version ${nack.version}`, hint),
    workload &&
      error(
        "workload_unsupported",
        place,
        `its agent does not support ${workload.unknown.join(", ")} of ${workload.document}, whose ports may be unprotected`,
        "upgrade the agent, or remove that field",
      ),
    others &&
      warning(
        "fail_closed",
        place,
        "its agent denies more traffic than the policies specify",
        "upgrade the agent",
      ),
    copies && warning("host_cloned", place, "another machine uses its certificate", hint),
  ].filter((problem) => problem !== undefined);
}

interface AgentProblem {
  readonly problem: MeshProblem;
  readonly hosts: ReadonlySet<string>;
}

/**
 * The place always names a host, because the server cannot verify these reports. The same error of
 * several hosts is one problem, at the host that had it first.
 */
function agentProblems(connected: readonly HostStatus[], nowMs: number): AgentProblem[] {
  const reports = connected.map(({ name: host, drained, warnings = [] }) =>
    warnings
      .filter((reported) => !isNotice(reported) && reported.peers === undefined)
      .map(({ unavailable, sinceMs = nowMs, ...reported }) => ({
        ...reported,
        host,
        unavailable: drained?.includes(WHOLE_HOST) ? undefined : unavailable,
        sinceMs: Math.min(sinceMs, nowMs),
      })),
  );
  const groups = Map.groupBy(interleave(reports), ({ host, code, unavailable, message, hint }) =>
    JSON.stringify([unavailable ? [unavailable] : host, code, message, hint]),
  );
  return [...groups.values()].flatMap((group) => {
    const [first] = group.sort((a, b) => a.sinceMs - b.sinceMs || a.host.localeCompare(b.host));
    if (first === undefined) return [];
    const { host, code, unavailable, sinceMs, message, hint } = first;
    const hosts = new Set(group.map((one) => one.host));
    if (!unavailable) return { problem: warning(code, `host ${host}`, message, hint), hosts };
    const text = message.replace(`${unavailable}: `, "") + alsoOn([...hosts].slice(1));
    return {
      problem: { ...error(code, `${unavailable} on host ${host}`, text, hint), sinceMs },
      hosts,
    };
  });
}

function alsoOn(hosts: readonly string[]): string {
  if (hosts.length === 0) return "";
  return `; also on ${formatList(hosts, OTHER_HOSTS_MAX)}`;
}
