// Wires the dashboard into the server. Its routes authenticate by a session cookie.

import type { ServerCore } from "#registry/core/core.ts";
import type { SecretCodec } from "#registry/credentials/stored-secrets.ts";
import { DenialCollector } from "#registry/diagnose/denials.ts";
import type { Recordings } from "#registry/diagnose/recordings.ts";
import { topic } from "#registry/http/peers.ts";
import type { Quotas } from "#registry/quota/quotas.ts";
import type { RolloutRoutesDeps } from "#registry/rollout/routes.ts";
import { graphNow, type MonitoredGraphDeps } from "#registry/traffic/routes.ts";
import { LiveFeed, type LiveFeedDeps } from "./live.ts";
import { recorderRoutes, recorderTopics } from "./recorder-routes.ts";
import { type DashboardDeps, dashboardRoutes } from "./routes.ts";
import { OperatorSessions } from "./sessions.ts";
import { viewRoutes } from "./view-routes.ts";
import { AgentReports } from "./views/agent-reports.ts";
import { ChangeIndex } from "./views/change-index.ts";
import { FormerResources } from "./views/former-resources.ts";
import { hostShareOf, hostsQuery } from "./views/host-share.ts";

type Uses = Pick<DashboardDeps, "series" | "traffic" | "steps" | "observations" | "logins"> &
  Pick<RolloutRoutesDeps, "rollouts"> &
  Pick<LiveFeedDeps, "problems"> &
  Pick<MonitoredGraphDeps, "monitor"> & {
    recordings: Recordings;
    quotas: Quotas;
    secrets: SecretCodec;
  };

export function dashboardFeature(core: ServerCore, uses: Uses) {
  const { hub, store, clock, events, stack } = core;
  const sessions = new OperatorSessions(core);
  const reports = new AgentReports(core);
  stack.defer(() => reports.close());
  const deps = {
    ...core,
    ...uses,
    sessions,
    reports,
    changes: new ChangeIndex(store),
    former: new FormerResources(core),
    refusals: new DenialCollector(hub, clock),
    serverCertificate: () => ({
      name: core.ownUrls()[0] ?? "",
      notAfterMs: core.signer.notAfterMs,
    }),
  };
  const live = new LiveFeed({
    ...deps,
    graph: (windowSeconds) => graphNow(deps, windowSeconds, "service"),
  });
  stack.defer(() => live.close());
  store.onForeignWrite(() => live.recheckSessions());
  events.on("accessEnded", () => live.recheckSessions());
  return {
    live,
    publicRoutes: dashboardRoutes(deps)
      .route("/", viewRoutes(deps))
      .route("/dashboard", recorderRoutes(deps)),
    topics: {
      ...recorderTopics(deps),
      hosts: topic(hostsQuery, ({ only }, isStrict) => hostShareOf(deps, only, isStrict)),
    },
  };
}
