// API routes that drain a host or one of its workloads, report the remaining traffic, and end a
// drain (docs/design/safe-changes.md).

import { type Context, Hono } from "hono";
import * as z from "zod";
import type { DrainReport } from "#agent/api/messages/drain-reports.ts";
import type { DrainResponse, LastEndpointsResponse } from "#agent/api/operator/operator-api.ts";
import { isAdmin, writerOf } from "#agent/api/operator/roles.ts";
import { isDrainedBy, WHOLE_HOST } from "#agent/api/session/drain.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { err } from "#agent/base/result.ts";
import { Drains } from "#registry/catalog/drained.ts";
import { type DrainRequest, setDrained } from "#registry/changes/host-changes.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { errorResponseOf } from "#registry/http/change-errors.ts";
import { noVersion, refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody, queryParams } from "#registry/http/validation.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import type { HostRecord } from "#registry/store/store.ts";
import type { HostTrafficDeps } from "#registry/traffic/host-traffic.ts";
import {
  findAffectedClusters,
  findBrokenListeners,
  findEmptied,
  uncheckedClientsOf,
} from "./last-endpoints.ts";

const NAMES_MAX = 10;
const NOT_CONNECTED = err("its agent is not connected");

const drainBody = z.strictObject({
  workload: z
    .string()
    .regex(/^[-a-z0-9]{1,63}\/[-a-z0-9.]{1,253}$/, "must be NAMESPACE/NAME")
    .optional()
    .describe("`NAMESPACE/NAME`. Absent: the whole host."),
  isForced: z
    .boolean()
    .describe("Skips the check of the other endpoints, or of the returning apps."),
});

interface ClusterDeps {
  /** Returns why pods may still reach a drained endpoint of the host, or undefined. */
  findDrainDelay(host: string): Promise<string | undefined>;
}

export function drainRoutes(core: ServerCore & HostTrafficDeps & ClusterDeps) {
  return new Hono<OperatorEnv>()
    .post("/v1/hosts/:name/drain", jsonBody(drainBody), (c) => {
      const { workload: entry = WHOLE_HOST, isForced } = c.req.valid("json");
      return drain(c, { name: c.req.param("name"), entry, isForced, isDrained: true }, core);
    })
    .post("/v1/hosts/:name/undrain", jsonBody(drainBody), (c) => {
      const { workload: entry = WHOLE_HOST, isForced } = c.req.valid("json");
      return undrain(c, { name: c.req.param("name"), entry, isForced, isDrained: false }, core);
    })
    .get("/v1/hosts/:name/last-endpoints", queryParams(drainBody.pick({ workload: true })), (c) =>
      listLastEndpoints(c, c.req.param("name"), c.req.valid("query").workload ?? WHOLE_HOST, core),
    )
    .get("/v1/hosts/:name/drain", async (c) => {
      const host = c.req.param("name");
      if ((await core.store.host(host)) === undefined) return noSuchHost(c, host);
      const granted = grantedWorkloads(host, core).filter((one) => mayDrain(c, one, core));
      if (granted.length === 0 && !isAdmin(c.get("roles"))) return denyDrain(c);
      const delay = await core.findDrainDelay(host);
      if (delay !== undefined) return refuse(c, 409, "not_ready", delay);
      const { replies } = await queryHosts(core, "drain", [{ host }]);
      const report = replies.get(host) ?? NOT_CONNECTED;
      if (!report.ok)
        return refuse(
          c,
          409,
          "not_ready",
          `cannot count the connections of ${host}: ${report.error}`,
        );
      const workloads = report.value.workloads.filter(({ workload }) => granted.includes(workload));
      return reply<DrainReport>(c, { ...report.value, workloads });
    });
}

async function drain(
  c: Context<OperatorEnv>,
  request: DrainRequest,
  core: ServerCore & HostTrafficDeps,
) {
  const { name, entry, isForced } = request;
  const current = await core.mesh.current();
  if (!current.ok) return noVersion(c);
  const { hosts } = current.value.state;
  if (!hosts.some((host) => host.name === name)) return noSuchHost(c, name);
  if (!mayDrain(c, entry, core)) return denyDrain(c);
  if (entry !== WHOLE_HOST && !grantedWorkloads(name, core).includes(entry))
    return noSuchWorkload(c, request);
  const isStored = hosts.some((host) => host.name === name && isDrainedBy(host.drained, entry));
  const clusters =
    isForced || isStored
      ? []
      : await findAffectedClusters(current.value, hostsAfter(request, hosts), core, "before_drain");
  if (clusters === undefined) return checkTimedOut(c, name);
  const check = (latest: readonly HostRecord[]) =>
    findEmptied(current.value, clusters, hostsAfter(request, latest));
  return commit(c, request, core, check, uncheckedClientsOf(clusters));
}

/** Runs the check of a drain. A stored drain of `entry` does not change the result. */
async function listLastEndpoints(
  c: Context<OperatorEnv>,
  name: string,
  entry: string,
  core: ServerCore & HostTrafficDeps,
) {
  const current = await core.mesh.current();
  if (!current.ok) return noVersion(c);
  const { state, catalog, publication } = current.value;
  const request = { name, entry, isForced: false, isDrained: true };
  if (!state.hosts.some((host) => host.name === name)) return noSuchHost(c, name);
  if (!mayDrain(c, entry, core)) return denyDrain(c);
  if (entry !== WHOLE_HOST && !grantedWorkloads(name, core).includes(entry))
    return noSuchWorkload(c, request);
  const hosts = hostsAfter({ ...request, isDrained: false }, state.hosts);
  const undrained = {
    ...current.value,
    state: { ...state, hosts },
    catalog: new Drains(hosts).applyTo(catalog, publication.resources),
  };
  const drained = hostsAfter(request, hosts);
  const affected = await findAffectedClusters(undrained, drained, core, "during_drain");
  if (affected === undefined) return checkTimedOut(c, name);
  return reply<LastEndpointsResponse>(c, {
    clusters: findEmptied(undrained, affected, drained),
    uncheckedClients: uncheckedClientsOf(affected),
  });
}

function hostsAfter(request: DrainRequest, hosts: readonly HostRecord[]): HostRecord[] {
  const [changed] = setDrained(request)(hosts)?.putHosts ?? [];
  return hosts.map((host) => (host.name === changed?.name ? changed : host));
}

async function undrain(c: Context<OperatorEnv>, request: DrainRequest, core: ServerCore) {
  const { name, entry, isForced } = request;
  const host = await core.store.host(name);
  if (host === undefined) return noSuchHost(c, name);
  if (!mayDrain(c, entry, core)) return denyDrain(c);
  const { drained = [] } = host;
  const granted = grantedWorkloads(name, core);
  if (!drained.includes(entry) && entry !== WHOLE_HOST) {
    if (!granted.includes(entry)) return noSuchWorkload(c, request);
    if (drained.includes(WHOLE_HOST))
      return refuse(c, 409, "host_drained", `the whole host ${name} is drained`, {
        hint: `run \`meshctl host undrain ${name}\` without --workload`,
      });
  }
  const remaining = drained.filter((other) => other !== entry);
  const returning = granted.filter(
    (workload) => isDrainedBy(drained, workload) && !isDrainedBy(remaining, workload),
  );
  if (isForced || !drained.includes(entry)) return commit(c, request, core, () => []);
  let problems = await findAppProblems(name, returning, core);
  if (problems.length === 0) {
    const current = await core.mesh.current();
    if (!current.ok) return noVersion(c);
    problems = await findBrokenListeners(
      current.value,
      hostsAfter(request, current.value.state.hosts),
      core,
    );
  }
  if (problems.length > 0)
    return refuse(c, 409, "not_ready", `${name} is not ready: ${formatList(problems, NAMES_MAX)}`);
  return commit(c, request, core, () => []);
}

async function findAppProblems(host: string, workloads: readonly string[], core: ServerCore) {
  const { replies } = await queryHosts(core, "apps", [{ host }]);
  const report = replies.get(host) ?? NOT_CONNECTED;
  if (!report.ok) return [report.error];
  return workloads.flatMap((workload) => {
    const app = report.value.find((reported) => reported.workload === workload);
    if (app === undefined) return `${workload}: the agent does not serve it yet`;
    if (app.isTask) return [];
    if (app.problem !== undefined) return `${workload}: ${app.problem}`;
    return app.closedPorts.map(
      ({ port, isUdp }) => `${workload} does not listen on port ${port}${isUdp ? "/udp" : ""}`,
    );
  });
}

/** `check` runs in the transaction, and returns the clusters that would have no endpoint. */
async function commit(
  c: Context<OperatorEnv>,
  request: DrainRequest,
  { mesh, store }: ServerCore,
  check: (hosts: readonly HostRecord[]) => readonly string[],
  uncheckedClients: readonly string[] = [],
) {
  const { name } = request;
  let emptied: readonly string[] = [];
  let isChanged = false;
  const stored = await mesh.changeHosts(c.get("operator"), (hosts) => {
    emptied = check(hosts);
    const change = emptied.length > 0 ? undefined : setDrained(request)(hosts);
    isChanged = change !== undefined && change.actions.length > 0;
    return change;
  });
  if (emptied.length > 0)
    return refuse(
      c,
      409,
      "last_endpoint",
      `nothing was drained: ${name} has the last healthy endpoint of ${formatList(emptied, NAMES_MAX)}`,
      {
        hint: "start or undrain another endpoint (see `meshctl host list`), or accept the outage with --skip-check",
      },
    );
  if (!stored.ok)
    return refuse(c, ...errorResponseOf(stored.error), { problems: stored.error.problems });
  const { epoch, version } = stored.value;
  const drained = (await store.host(name))?.drained ?? [];
  return reply<DrainResponse>(c, { epoch, version, isChanged, drained, uncheckedClients });
}

/** A host has one readiness endpoint, so the drain of a gateway affects the host's other gateways. */
function mayDrain(c: Context<OperatorEnv>, entry: string, { hub }: ServerCore): boolean {
  const roles = c.get("roles");
  const workload = hub.latest?.facts.workloadNamed(entry);
  return (
    isAdmin(roles) ||
    (workload?.isGateway === false && roles.includes(writerOf(workload.namespace)))
  );
}

const denyDrain = (c: Context) =>
  refuse(c, 403, "forbidden", "a writer may drain only its namespaces' Workloads, and no gateway", {
    hint: "add --workload NAMESPACE/NAME, or use the role admin",
  });

const grantedWorkloads = (host: string, { hub }: ServerCore): string[] =>
  [...(hub.latest?.facts.workloads ?? [])]
    .filter(({ hosts }) => hosts.has(host))
    .map(({ namespace, name }) => `${namespace}/${name}`);

const checkTimedOut = (c: Context, name: string) =>
  refuse(c, 409, "not_ready", `the check for last endpoints on ${name} exceeded its time limit`, {
    hint: "drain one Workload at a time with --workload, or add --skip-check",
  });

const noSuchHost = (c: Context, name: string) =>
  refuse(c, 404, "not_found", `no host ${JSON.stringify(name)} has joined`, {
    hint: "`meshctl host list` shows all hosts",
  });

const noSuchWorkload = (c: Context, { name, entry }: DrainRequest) =>
  refuse(c, 404, "not_found", `host ${name} runs no Workload ${entry}`, {
    hint: `\`meshctl host describe ${name}\` shows its Workloads`,
  });
