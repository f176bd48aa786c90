// Builds the agent's replies for `meshctl host drain` and `undrain`: the traffic that remains, and
// the evidence that each app can serve.

import { blockingProbes } from "#agent/api/ironmesh/workload-probes.ts";
import type { AppHealth, DrainReport, RecentCalls } from "#agent/api/messages/drain-reports.ts";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import { REPORT_TEXT_CHARS_MAX } from "#agent/api/session/host-report.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Lazy } from "#agent/base/lazy.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { weighCalls } from "#agent/contracts/health/call-outcome.ts";
import type { HostComponents } from "#agent/control/host/host-components.ts";
import { type QueriedThreads, queryThreads } from "#agent/control/supervisor/thread-queries.ts";
import { readReceiveQueues, readSocketTable } from "#agent/io/socket-table.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import type { GatewayHealth } from "./gateways/gateway-health.ts";
import { identityProblem, type MeshCertificate } from "./gateways/gateway-problems.ts";
import type { AdminSource } from "./routes.ts";

export interface DrainReportDeps {
  readonly threads: QueriedThreads;
  readonly host: Pick<HostComponents, "probes">;
  readonly source: Pick<AdminSource, "notReadyReason">;
  readonly gateways: Lazy<GatewayHealth>;
  readonly clock: Clock;
  identities(): readonly MeshCertificate[];
  workloads(): readonly LocalWorkload[];
  unseenConnections(): number;
  recentEdges(): readonly EdgeSample[];
}

const NO_REPLY = "a data thread of its agent did not reply";
const runningThreads = ({ all }: QueriedThreads) => all.filter(({ isDrained }) => !isDrained);

export async function reportDrain(deps: DrainReportDeps): Promise<Result<DrainReport, string>> {
  const { replies, missing } = await queryThreads(runningThreads(deps.threads), "remaining");
  if (missing > 0) return err(NO_REPLY);
  const byWorkload = Map.groupBy(replies.flat(), ({ workload }) => workload);
  const workloads = [...byWorkload].map(([workload, perThread]) => ({
    workload,
    requests: perThread.reduce((sum, { requests }) => sum + requests, 0),
    connections: perThread.reduce((sum, { connections }) => sum + connections, 0),
    hasNewTraffic: perThread.some(({ hasNewTraffic }) => hasNewTraffic),
  }));
  return ok({ workloads, oldConnections: deps.unseenConnections() });
}

export async function reportApps(deps: DrainReportDeps): Promise<Result<AppHealth[], string>> {
  const notReady = deps.source.notReadyReason();
  // A gateway does not affect the apps of its host. The server compares its listeners separately.
  if (notReady !== undefined && notReady !== deps.gateways.value?.notReadyReason)
    return err(notReady.slice(0, REPORT_TEXT_CHARS_MAX));
  const { replies } = await queryThreads(runningThreads(deps.threads).slice(0, 1), "listening");
  const [tcp] = replies;
  if (tcp === undefined) return err(NO_REPLY);
  const udp = new Set(readSocketTable("udp", "close").map(({ local }) => local.port));
  const queues = readReceiveQueues();
  const served = Map.groupBy(
    deps.recentEdges().filter(({ reporter }) => reporter === "destination"),
    ({ destination }) => `${destination.namespace}/${destination.workload}`,
  );
  const reports = deps.workloads().map((local) => {
    const workload = `${local.namespace}/${local.name}`;
    // A container's UDP socket is in another network namespace, and UDP has no handshake.
    const isListening = ({ protocol, appPort, defaultEndpoint, isPublished }: InboundPort) =>
      protocol === "udp"
        ? isPublished === true || udp.has(defaultEndpoint?.port ?? appPort)
        : tcp.some((open) => open.workload === workload && open.port === appPort);
    const closedPorts = local.ports
      .filter((port) => local.selector.is !== "agent" && !isListening(port))
      .map(({ appPort, protocol }) => ({ port: appPort, isUdp: protocol === "udp" }));
    const problem = findProblem(local, deps);
    const unread = local.ports.flatMap(({ protocol, appPort, defaultEndpoint }) => {
      const count = queues.get(defaultEndpoint?.port ?? appPort);
      return protocol === "udp" || count === undefined ? [] : { port: appPort, count };
    });
    const byService = Map.groupBy(served.get(workload) ?? [], ({ service }) => service);
    const recentCalls = [...byService].map(([service, edges]) => sumRecentCalls(service, edges));
    return {
      workload,
      isTask: local.task !== undefined,
      problem,
      closedPorts,
      unreadyServices: local.probes?.flatMap(({ name, service }) =>
        service === undefined || deps.host.probes.value?.isPassing(name) ? [] : service,
      ),
      unread,
      recentCalls,
    };
  });
  return ok(reports);
}

export function sumRecentCalls(service: string, edges: readonly EdgeSample[]): RecentCalls {
  const calls = { service, succeeded: 0, faults: 0, rejected: 0, sentBytes: 0 };
  for (const edge of edges) {
    const { responses = 0, failedDials = 0, stalls = 0 } = edge;
    const { success, neutral, harm } = weighCalls(edge, "drain");
    calls.succeeded += success + responses;
    calls.faults += harm + failedDials + stalls;
    calls.rejected += neutral;
    calls.sentBytes += edge.sentBytes;
  }
  const waitSeconds = edges.reduce((sum, edge) => sum + (edge.waitSeconds ?? 0), 0);
  return waitSeconds > 0 ? { ...calls, waitSeconds: Math.ceil(waitSeconds) } : calls;
}

function findProblem(
  { identity, probes = [] }: LocalWorkload,
  { identities, clock, host }: DrainReportDeps,
): string | undefined {
  const invalid = identityProblem(identity, identities(), clock.wallMs());
  if (invalid !== undefined) return invalid.message.slice(0, REPORT_TEXT_CHARS_MAX);
  // The server's record of the probe may predate a reboot.
  if (blockingProbes(probes, (name) => host.probes.value?.isPassing(name) !== true).length > 0)
    return "its readiness probe does not pass";
  return undefined;
}
