// Prometheus endpoints of the config server: its metrics, and service discovery of agents. Both
// require an operator token with the role `read`.

import { X509Certificate } from "node:crypto";
import { Hono } from "hono";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { METRICS_PORT } from "#agent/api/schema/constants.ts";
import { ISTIO_METRICS_PATH } from "#agent/api/session/admin.ts";
import { processFamilies } from "#agent/observe/metrics/process-metrics.ts";
import {
  type Family,
  familyOf,
  PROMETHEUS_TEXT,
  prometheusPieces,
} from "#agent/observe/metrics/prometheus.ts";
import { addressBlocks, isBlock } from "#agent/policy/match/address-block.ts";
import { caWarningsOf } from "#registry/ca/ca-expiry.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { type StatusDeps, taskReportOf } from "#registry/diagnose/status-routes.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import { type OperatorEnv, onlyOperators } from "#registry/http/require-operator.ts";
import { targetsOf } from "./targets.ts";

type MetricsRoutesDeps = ServerCore &
  Pick<StatusDeps, "sources" | "secrets"> & { problems(): Promise<readonly MeshProblem[]> };

/**
 * Bounds label cardinality, because each host reports its own version. Rarer versions count as
 * `(other)`.
 */
const VERSIONS_MAX = 16;

/** Mount these after operatorRoutes(), whose token check covers all of /v1. */
export function metricsRoutes(deps: MetricsRoutesDeps) {
  return new Hono<OperatorEnv>()
    .get("/metrics", onlyOperators(deps), async (c) => {
      const families = [
        ...processFamilies("pilot", deps.version),
        ...deps.meter.families,
        ...hostFamilies(deps),
        problemFamily(await deps.problems()),
        ...(await sourceFamilies(deps)),
        ...(await expiryFamilies(deps, c.get("self"))),
      ];
      return c.body([...prometheusPieces(families)].join(""), 200, {
        "content-type": PROMETHEUS_TEXT,
      });
    })
    .get("/v1/prometheus/targets", (c) => {
      const port = c.req.query("port") ?? String(METRICS_PORT);
      const blocks = c.req.queries("network") ?? [];
      const path = c.req.query("path") ?? ISTIO_METRICS_PATH;
      if (Object.keys(c.req.query()).some((key) => !["port", "path", "network"].includes(key)))
        return refuse(c, 400, "invalid_query", "the parameters are port, path and network");
      if (!/^\/[\w./-]{0,128}$/.test(path))
        return refuse(c, 400, "invalid_query", "path must be a plain path such as /metrics");
      if (!/^[1-9][0-9]{0,4}$/.test(port) || Number(port) > 65_535)
        return refuse(c, 400, "invalid_query", "port must be a number from 1 to 65535");
      if (!blocks.every(isBlock))
        return refuse(
          c,
          400,
          "invalid_query",
          "network must be an address block such as 10.0.0.0/8",
        );
      // An empty list would make Prometheus drop all targets. After an error it retains them.
      const hosts = deps.hub.latest?.hosts;
      if (hosts === undefined) return refuse(c, 503, "starting", "the server has no state yet");
      return reply(
        c,
        targetsOf(hosts, { port: Number(port), path, network: addressBlocks(blocks) }),
      );
    });
}

function problemFamily(problems: readonly MeshProblem[]): Family {
  const series = Map.groupBy(
    problems.filter(({ silence }) => silence === undefined),
    ({ severity, code, place }) => JSON.stringify({ severity, code, place }),
  );
  return familyOf(
    "ironmesh_server_problems",
    "gauge",
    "The problems that `meshctl status` lists, without the silenced ones.",
    [...series].map(([labels, same]) => [JSON.parse(labels), same.length]),
  );
}

function hostFamilies({ hub, storeFailure }: MetricsRoutesDeps): Family[] {
  const { latest } = hub;
  const sessions = [...hub.activeSessions];
  const counts = [...Map.groupBy(sessions, ({ agentVersion }) => agentVersion)]
    .map(([version, all]) => [{ version }, all.length] as const)
    .sort((a, b) => b[1] - a[1]);
  const others = counts.slice(VERSIONS_MAX).reduce((sum, [, count]) => sum + count, 0);
  const named = counts.slice(0, VERSIONS_MAX);
  const behind = sessions.filter(({ acked }) => acked !== latest?.position).length;
  const gauge = (name: string, help: string, value: number): Family =>
    familyOf(name, "gauge", help, value);
  return [
    // No real version contains parentheses.
    familyOf("pilot_xds", "gauge", "Agents connected to this server.", [
      ...named,
      [{ version: "(other)" }, others],
    ]),
    gauge("pilot_services", "Services of the mesh.", latest?.facts.services.size ?? 0),
    gauge("ironmesh_server_hosts", "Member hosts of the mesh.", latest?.hosts.length ?? 0),
    gauge(
      "ironmesh_server_agents_behind",
      "Connected agents that do not run the newest version.",
      behind,
    ),
    gauge("ironmesh_server_ready", "1 if this server can store changes.", Number(!storeFailure())),
  ];
}

async function sourceFamilies(deps: MetricsRoutesDeps): Promise<Family[]> {
  const { sources, store } = deps;
  return [
    familyOf(
      "ironmesh_server_unprotected_tasks",
      "gauge",
      "Selected tasks that lack their identity, or the policies of a declared port.",
      (await taskReportOf(deps)).unprotected,
    ),
    familyOf(
      "ironmesh_server_unreachable_sources",
      "gauge",
      "Discovery sources that this server cannot read.",
      sources(await store.state()).filter(({ state }) => state === "unreachable").length,
    ),
  ];
}

async function expiryFamilies(
  { issuer, secrets, store, clock }: MetricsRoutesDeps,
  { operator, expiresAtMs }: OperatorEnv["Variables"]["self"],
): Promise<Family[]> {
  const token = (await store.access()).operators.find(({ name }) => name === operator);
  const expiryOf = (pem = ""): number => Date.parse(new X509Certificate(pem).validTo) / 1_000;
  const { credentialsEnding = [] } = secrets.expiringSoon(await store.state(), clock.wallMs());
  return [
    familyOf(
      "citadel_server_root_cert_expiry_timestamp",
      "gauge",
      "When the root certificate expires.",
      expiryOf(issuer.trustBundle[0]),
    ),
    familyOf(
      "citadel_server_cert_chain_expiry_timestamp",
      "gauge",
      "When the first certificate of the CA's chain expires.",
      issuer.notAfterMs / 1_000,
    ),
    familyOf(
      "ironmesh_server_ca_warnings",
      "gauge",
      "CA certificates that expire soon, or that Vault cannot renew.",
      caWarningsOf(issuer.expiries, clock.wallMs()).caWarnings?.length ?? 0,
    ),
    familyOf(
      "ironmesh_server_gateway_certificate_expiry_timestamp_seconds",
      "gauge",
      "When a gateway's certificate expires. Lists only those in use that expire soon.",
      credentialsEnding.map(({ name, notAfterMs }) => [{ name }, notAfterMs / 1_000]),
    ),
    familyOf(
      "ironmesh_server_scrape_token_expiry_timestamp_seconds",
      "gauge",
      "When the token of this scrape expires.",
      expiresAtMs === undefined ? [] : expiresAtMs / 1_000,
    ),
    familyOf(
      "ironmesh_server_scrape_token_issued_timestamp_seconds",
      "gauge",
      "When the token of this scrape was created.",
      token === undefined ? [] : token.createdAtMs / 1_000,
    ),
  ];
}
