// API routes for the status of the mesh and of its gossip members.

import { type Context, Hono } from "hono";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { LoginResponse, MeshStatus, SourceStatus } from "#agent/api/operator/operator-api.ts";
import type { CredentialView } from "#agent/api/session/credentials.ts";
import { type MembersResponse, SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { caWarningsOf } from "#registry/ca/ca-expiry.ts";
import type { ServerCore } from "#registry/core/core.ts";
import type { SecretCodec } from "#registry/credentials/stored-secrets.ts";
import type { AbsentHosts } from "#registry/hosts/absent-hosts.ts";
import { groupWarnings } from "#registry/hosts/group-warnings.ts";
import { recordReading } from "#registry/http/call-audit.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { type TaskReport, withHostProblems } from "#registry/model/task-report.ts";
import type { RootRotation } from "#registry/rotation/root-rotation.ts";
import { serverRollback } from "#registry/store/requirements.ts";
import { type MeshState, StoreUnavailable } from "#registry/store/store.ts";
import type { EdgeHistory } from "#registry/traffic/edge-history.ts";
import type { TrafficMonitor } from "#registry/traffic/outages/traffic-monitor.ts";
import { endpointRoutes } from "./endpoint-routes.ts";
import { gatewaysView } from "./gateways-view.ts";
import { listGaps } from "./mesh-notices.ts";
import { listProblems } from "./mesh-problems.ts";
import { withPaths } from "./recorded-paths.ts";
import { Recordings } from "./recordings.ts";
import { silenceRoutes } from "./silence-routes.ts";
import { activeSilences } from "./silences.ts";

export interface StatusDeps extends ServerCore {
  /** One text for each sink that fails now. */
  auditFailures(): readonly string[];
  clusterProblems(): readonly MeshProblem[];
  partnerProblems(): readonly MeshProblem[];
  readonly rotation: RootRotation;
  readonly secrets: SecretCodec;
  readonly monitor: TrafficMonitor;
  readonly edges: EdgeHistory;
  readonly absent: AbsentHosts;
  sources(state: MeshState): readonly SourceStatus[];
}

export function statusFeature(deps: StatusDeps) {
  const recordings = new Recordings(deps);
  deps.stack.defer(() => recordings.stop());
  deps.events.on("edgeReport", (_host, report) => recordings.onReport(report));
  return {
    recordings,
    routes: statusRoutes({ ...deps, recordings })
      .route("/", silenceRoutes(deps))
      .route("/", endpointRoutes(deps)),
    problems: async (): Promise<readonly MeshProblem[]> => (await statusOf(deps)).problems,
  };
}

type RoutesDeps = StatusDeps & { readonly recordings: Recordings };

function statusRoutes(deps: RoutesDeps) {
  return new Hono<OperatorEnv>()
    .post("/v1/login", (c) => reply<LoginResponse>(c, c.get("self")))
    .get("/v1/status", async (c) => {
      const status = await statusOf(deps);
      const state = await deps.store.state();
      const withoutServer = firstExpiry(status, deps.secrets.views(state, deps.clock.wallMs()));
      const rollback = serverRollback(state.requirements);
      return reply<MeshStatus>(c, {
        ...status,
        problems: await problemsFor(c, status.problems, deps),
        ...(rollback && { rollback }),
        ...(withoutServer && { withoutServer }),
      });
    })
    .get("/v1/gateways", async (c) => reply(c, await gatewaysView(deps)))
    .get("/v1/members", (c) =>
      reply<MembersResponse>(c, { observer: SERVER_MEMBER, members: deps.members() }),
    );
}

/** Adds the paths that the operator may see. Without an audit record of that, it adds none. */
async function problemsFor(
  c: Context<OperatorEnv>,
  problems: readonly MeshProblem[],
  deps: RoutesDeps,
): Promise<readonly MeshProblem[]> {
  const { latest } = deps.hub;
  if (latest === undefined) return problems;
  const viewer = { roles: c.get("roles"), latest, mesh: deps.mesh.settings };
  const named = await withPaths(problems, viewer, deps);
  if (named.every(({ path }) => path === undefined)) return problems;
  try {
    return (await recordReading(c.get("operator"), deps)) === 0 ? named : problems;
  } catch (error) {
    if (error instanceof StoreUnavailable) return problems;
    throw error;
  }
}

function firstExpiry(
  status: MeshStatus,
  credentials: readonly CredentialView[],
): MeshStatus["withoutServer"] {
  const ofHosts = status.hosts.flatMap(({ name, isConnected, firstExpiryMs: untilMs }) =>
    isConnected && untilMs !== undefined ? { untilMs, place: `host ${name}` } : [],
  );
  const ofGateways = credentials.flatMap(({ name, order, certificate, hosts }) =>
    order && certificate && hosts.length > 0
      ? { untilMs: certificate.notAfterMs, place: `secret ${name}` }
      : [],
  );
  return [...ofHosts, ...ofGateways].sort((a, b) => a.untilMs - b.untilMs)[0];
}

/** The unprotected tasks, including those that the agents at all servers report. */
export async function taskReportOf({
  mesh,
  meshSessions,
  hub: { latest },
}: Pick<StatusDeps, "mesh" | "meshSessions" | "hub">): Promise<TaskReport> {
  const report = mesh.taskReport;
  if (report.started.size === 0 || latest === undefined) return report;
  const { hosts } = await meshSessions.statuses({ ...latest.position, hosts: latest.hosts });
  return withHostProblems(report, hosts);
}

async function statusOf(deps: StatusDeps): Promise<MeshStatus> {
  const { store } = deps;
  const state = await store.state();
  const { epoch, version } = state;
  const { hosts, missing, refusals } = await deps.meshSessions.statuses(state);
  const [failure, auditFailures] = [deps.storeFailure(), deps.auditFailures()];
  const [sources, taskProblems] = [
    deps.sources(state),
    withHostProblems(deps.mesh.taskReport, hosts).problems,
  ];
  const facts = {
    epoch,
    version,
    ...(failure && { storeFailure: { message: failure.message, hint: failure.hint } }),
    ...(auditFailures.length === 0 ? {} : { auditFailures }),
    ...(sources.length === 0 ? {} : { sources }),
    ...(taskProblems.length === 0 ? {} : { taskProblems }),
    ...caWarningsOf(deps.issuer.expiries, deps.clock.wallMs(), deps.rotation.warnings),
    ...deps.secrets.expiringSoon(state, deps.clock.wallMs()),
    ...groupWarnings(state, (await store.access()).tokens, deps),
    ...(missing.length === 0 ? {} : { missing }),
    hosts,
  };
  const { notices, problems: gaps } = await listGaps(state, hosts, deps);
  const problems = listProblems(facts, {
    gaps,
    nowMs: deps.clock.wallMs(),
    refusals,
    ofOtherMeshes: [...deps.clusterProblems(), ...deps.partnerProblems()],
    silences: activeSilences(state, deps.clock.wallMs()),
    incidents: deps.monitor.outages.incidents,
    facts: deps.hub.latest?.facts,
    monitor: deps.monitor,
    members: deps.members(),
    recordOf: (host) => deps.hub.recordOf(host),
  });
  return { ...facts, problems, ...(notices.length > 0 && { notices }) };
}
