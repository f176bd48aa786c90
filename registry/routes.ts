// Mounts all HTTP routes of a config server: the API, the dashboard, the metrics and the queries of
// other servers. registry.ts creates their dependencies.

import { type BackupConfig, backupRoutes } from "./backup/routes.ts";
import { recorderRoutes, recorderTopics } from "./dashboard/recorder-routes.ts";
import { dashboardRoutes } from "./dashboard/routes.ts";
import { viewRoutes } from "./dashboard/view-routes.ts";
import { hostShareOf, hostsQuery } from "./dashboard/views/host-share.ts";
import { createApp } from "./http/app.ts";
import { minuteQuery, shareRoutes, topic } from "./http/peers.ts";
import { metricsRoutes } from "./metrics/routes.ts";
import { ownStatusOf } from "./peers/routes.ts";
import {
  capabilitiesShareOf,
  liveQuery,
  statusesQuery,
  statusesShareOf,
} from "./push/mesh-sessions.ts";
import { usageQuery } from "./quota/quotas.ts";
import { callsQuery, callsShareOf } from "./replay/host-records.ts";
import { confirmationsQuery } from "./revocation/routes.ts";
import { rotationShareOf } from "./rotation/progress.ts";
import { stageQuery } from "./staging/reports.ts";
import { breakdownQuery, breakdownShareOf } from "./traffic/breakdown-view.ts";
import { trafficShareOf, windowShape } from "./traffic/traffic-share.ts";

type RoutesDeps = Omit<Parameters<typeof createApp>[0], "backupRoutes"> &
  Parameters<typeof backupRoutes>[1] &
  Parameters<typeof dashboardRoutes>[0] &
  Parameters<typeof viewRoutes>[0] &
  Parameters<typeof recorderRoutes>[0] &
  Parameters<typeof metricsRoutes>[0];

export function createRoutes(config: BackupConfig, deps: RoutesDeps) {
  const server = { trustDomain: deps.issuer.trustDomain, ownId: deps.ownId };
  return createApp({ ...deps, backupRoutes: backupRoutes(config, deps) })
    .route("/", dashboardRoutes(deps))
    .route("/", viewRoutes(deps))
    .route("/dashboard", recorderRoutes(deps))
    .route("/", metricsRoutes(deps))
    .route("/", shareRoutes(server, topicsOf(deps)));
}

/** The queries that this server answers for the others. */
function topicsOf(deps: RoutesDeps) {
  const { revocations, meshSessions, roots, hub, edges, quotas, traffic } = deps;
  return {
    ...recorderTopics(deps),
    hosts: topic(hostsQuery, ({ only }) => hostShareOf(deps, only)),
    server: async () => ownStatusOf(deps),
    statuses: topic(statusesQuery, ({ epoch }) => statusesShareOf(epoch, deps)),
    revocations: topic(confirmationsQuery, (position) => revocations.confirmationsAt(position)),
    session: topic(liveQuery, ({ host }) => meshSessions.liveHere(host)),
    stage: topic(stageQuery, ({ id }) => deps.stages.reports.here(id)),
    rotation: async () => rotationShareOf(roots.record, hub),
    capabilities: async () => capabilitiesShareOf(hub),
    traffic: topic(windowShape, (window) => trafficShareOf(edges, hub.connectedHosts, window)),
    quotas: topic(usageQuery, (query) => quotas.usageHere(query)),
    calls: topic(callsQuery, ({ hosts }) => callsShareOf(hub, hosts)),
    breakdown: topic(breakdownQuery, (query) => breakdownShareOf(edges.breakdown, query)),
    minute: topic(minuteQuery, ({ minute }) => traffic.minute(minute)),
  };
}
