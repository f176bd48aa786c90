// Lists the features of a config server, and mounts their routes. A feature creates its components,
// subscribes to `core.events`, and adds its stop to `core.stack`.

import { Hono } from "hono";
import type { ExtractSchema } from "hono/types";
import { RESTORE_FIELD, SERVERS_FIELD } from "#agent/api/operator/restore.ts";
import { adoptionFeature } from "./adoption/feature.ts";
import { auditFeature } from "./audit/feature.ts";
import { authFeature } from "./auth/feature.ts";
import { backupRoutes } from "./backup/routes.ts";
import { resourceRoutes } from "./changes/routes.ts";
import { clustersFeature } from "./clusters/feature.ts";
import type { ServerCore } from "./core/core.ts";
import { credentialsFeature } from "./credentials/feature.ts";
import { dashboardFeature } from "./dashboard/feature.ts";
import { delegationFeature } from "./delegation/feature.ts";
import { explainRoutes } from "./diagnose/explain-routes.ts";
import { statusFeature } from "./diagnose/status-routes.ts";
import { tapRoutes } from "./diagnose/tap-routes.ts";
import { findBrokenCalls } from "./drain/lost-workloads.ts";
import { drainRoutes } from "./drain/routes.ts";
import { federationFeature } from "./federation/feature.ts";
import { hostsFeature } from "./hosts/feature.ts";
import { createApp } from "./http/app.ts";
import { shareRoutes } from "./http/peers.ts";
import { reply } from "./http/reply.ts";
import { type OperatorEnv, onlyOperators } from "./http/require-operator.ts";
import { metricsRoutes } from "./metrics/routes.ts";
import { peersFeature } from "./peers/feature.ts";
import { moduleRoutes } from "./plugins/routes.ts";
import { portForwardFeature } from "./port-forward/feature.ts";
import { quotaFeature } from "./quota/feature.ts";
import { revocationFeature } from "./revocation/feature.ts";
import { rolloutFeature } from "./rollout/feature.ts";
import { rotationFeature } from "./rotation/feature.ts";
import { sourcesFeature } from "./sources/feature.ts";
import { spiffeFeature } from "./spiffe/feature.ts";
import { stagingFeature } from "./staging/feature.ts";
import { trafficFeature } from "./traffic/feature.ts";

/** A feature also returns the components that later features use. */
export interface ServerFeature {
  /** They require an operator's token, and the role that route-roles.ts lists. */
  readonly routes?: object;
  /** They require no operator's token. Each one must authenticate its client itself. */
  readonly publicRoutes?: object;
  /** The handlers of other servers' queries. */
  readonly topics?: Parameters<typeof shareRoutes>[1];
  /** Runs once the server listens and knows the other servers. A rejection fails the server's start. */
  start?(): unknown;
}

type Features = Awaited<ReturnType<typeof createFeatures>>;

/** The routes of the OpenAPI document. */
export type OperatorApi = ExtractSchema<
  ReturnType<typeof operatorRoutes> | Features["auth"]["publicRoutes"]
>;
/** The routes that the CLI calls. */
export type CliApi = OperatorApi & ExtractSchema<ReturnType<typeof backupRoutes>>;

/** They start in the returned order, and stop in the reverse order of their creation. */
export async function createFeatures(core: ServerCore) {
  const first = {
    audit: auditFeature(core),
    revocation: await revocationFeature(core),
    traffic: trafficFeature(core),
    sources: sourcesFeature(core),
    quota: quotaFeature(core),
    credentials: credentialsFeature(core),
    rotation: rotationFeature(core),
    spiffe: spiffeFeature(core),
    federation: federationFeature(core),
    auth: authFeature(core),
    portForward: portForwardFeature(core),
    peers: peersFeature(core),
    staging: stagingFeature(core),
    rollout: rolloutFeature(core),
    adoption: adoptionFeature(core),
    delegation: delegationFeature(core),
  };
  const { traffic, quota, credentials, rotation, auth, rollout, adoption } = first;
  const hosts = hostsFeature(core, {
    ...traffic,
    ...quota,
    ...rotation,
    findBrokenCalls: (...change) => findBrokenCalls(...change, { ...core, edges: traffic.edges }),
  });
  const clusters = clustersFeature(core, first.sources.runningSources);
  const status = statusFeature({
    ...core,
    ...first.audit,
    ...first.sources,
    ...first.federation,
    ...clusters,
    ...credentials,
    ...hosts,
    ...rotation,
    ...traffic,
  });
  return {
    ...first,
    hosts,
    clusters,
    status,
    dashboard: dashboardFeature(core, {
      ...traffic,
      ...quota,
      ...credentials,
      ...auth,
      ...rollout,
      ...adoption,
      ...status,
    }),
  };
}

/** The order matters: all routes under /v1 after operatorRoutes() require an operator's token. */
export function createRoutes(core: ServerCore, features: Features) {
  const topics = Object.values<ServerFeature>(features).map((feature) => feature.topics);
  const server = { trustDomain: core.issuer.trustDomain, ownId: core.ownId };
  const operator = operatorRoutes(core, features);
  let openApi: object | undefined;
  return createApp(core)
    .route(
      "/",
      backupRoutes({ ...core, ...features.peers, ...features.revocation, ...features.sources }),
    )
    .route("/", features.hosts.publicRoutes)
    .route("/", features.adoption.publicRoutes)
    .route("/", features.credentials.publicRoutes)
    .route("/", features.spiffe.publicRoutes)
    .route("/", features.federation.publicRoutes)
    .route("/", moduleRoutes(core))
    .route("/", features.auth.publicRoutes)
    .route("/", operator)
    .get("/v1/openapi.json", async (c) => {
      const { buildOpenApi } = await import("./http/openapi.ts");
      openApi ??= buildOpenApi(core.version, operator.routes, features.auth.publicRoutes.routes);
      return reply(c, openApi);
    })
    .route("/", features.dashboard.publicRoutes)
    .route(
      "/",
      metricsRoutes({ ...core, ...features.credentials, ...features.sources, ...features.status }),
    )
    .route("/", shareRoutes(server, Object.assign({}, ...topics)));
}

/** Changes under these paths read the replica before they commit. See Mesh.catchUp(). */
const CATCH_UP_PATHS = /^\/v1\/(?:hosts|host-addresses|rollouts)\//;

function operatorRoutes(core: ServerCore, features: Features) {
  return new Hono<OperatorEnv>()
    .use("/v1/*", onlyOperators(core))
    .use("/v1/*", (c, next) => {
      c.header(SERVERS_FIELD, core.servers().join(" "));
      if (core.hub.isRestorePending) c.header(RESTORE_FIELD, "pending");
      return next();
    })
    .use("/v1/*", async ({ req }, next) => {
      if (req.method !== "GET" && CATCH_UP_PATHS.test(req.path)) await core.mesh.catchUp();
      return next();
    })
    .route("/", resourceRoutes({ ...core, ...features.staging, traffic: features.traffic.traffic }))
    .route("/", features.status.routes)
    .route("/", explainRoutes(core))
    .route("/", tapRoutes(core))
    .route("/", drainRoutes({ ...core, ...features.clusters, edges: features.traffic.edges }))
    .route("/", features.adoption.routes)
    .route("/", features.audit.routes)
    .route("/", features.auth.routes)
    .route("/", features.clusters.routes)
    .route("/", features.credentials.routes)
    .route("/", features.federation.routes)
    .route("/", features.hosts.routes)
    .route("/", features.peers.routes)
    .route("/", features.portForward.routes)
    .route("/", features.quota.routes)
    .route("/", features.revocation.routes)
    .route("/", features.rollout.routes)
    .route("/", features.rotation.routes)
    .route("/", features.spiffe.routes)
    .route("/", features.staging.routes)
    .route("/", features.traffic.routes);
}
