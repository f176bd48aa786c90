// API route that lists the endpoints of services, each with its state and the reason.

import { Hono } from "hono";
import * as z from "zod";
import type { ProbesReport } from "#agent/api/messages/probes-report.ts";
import type { EndpointsResponse, EndpointView } from "#agent/api/operator/endpoints.ts";
import { qualifiedNameOf, readServiceEntry, specOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import { principalOf } from "#agent/policy/authz/identity-parts.ts";
import { PROBERS } from "#agent/policy/health-checks.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { canonicalHost } from "#registry/catalog/draft.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { queryParams } from "#registry/http/validation.ts";
import { ofKind } from "#registry/model/document-index.ts";
import { EMPTY_MESH_INDEX, type MeshIndex } from "#registry/model/mesh-index.ts";
import { importedAddresses, importedIdentity } from "#registry/model/partners.ts";
import { blockedPaths } from "#registry/push/blocked-hosts.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import type { TrafficMonitor } from "#registry/traffic/outages/traffic-monitor.ts";
import { type HostFacts, stateOf } from "./endpoint-states.ts";

type Deps = ServerCore & { readonly monitor: TrafficMonitor };

const endpointsQuery = z.object({
  service: z.string().optional().describe("A service's name or host. Default: all."),
  namespace: z.string().optional(),
});

export const endpointRoutes = (deps: Deps) =>
  new Hono<OperatorEnv>().get("/v1/endpoints", queryParams(endpointsQuery), async (c) => {
    const { service, namespace } = c.req.valid("query");
    const facts = deps.hub.latest?.facts ?? EMPTY_MESH_INDEX;
    const services = [...facts.services.values()].filter(
      (one) =>
        (namespace ?? one.namespace) === one.namespace &&
        [one.name, one.host, `${one.name}.${one.namespace}`].includes(service ?? one.name),
    );
    if (service !== undefined && services.length === 0)
      return refuse(c, 404, "not_found", "there is no such service", {
        hint: "`meshctl get endpoints` lists all",
      });
    return reply<EndpointsResponse>(c, { endpoints: await listEndpoints(services, facts, deps) });
  });

async function listEndpoints(services: readonly CatalogService[], facts: MeshIndex, deps: Deps) {
  const { hosts } = await deps.meshSessions.statuses(await deps.store.state());
  const connected = new Set(hosts.filter(({ isConnected }) => isConnected).map(({ name }) => name));
  const entries = entriesOf(services, facts, connected);
  const serving = new Set(
    services.flatMap(({ host }) => facts.endpoints.get(host) ?? []).map(({ host }) => host),
  );
  const probers = new Set(entries.flatMap((entry) => entry.probers));
  const requestsTo = (names: ReadonlySet<string>) =>
    [...names.intersection(connected)].map((host) => ({ host }));
  const [apps, probes] = await Promise.all([
    queryHosts(deps, "apps", requestsTo(serving)),
    queryHosts(deps, "probes", requestsTo(serving.union(probers))),
  ]);
  const probesOf = (host: string): ProbesReport | undefined => {
    const result = probes.replies.get(host);
    return result?.ok ? result.value : undefined;
  };
  const down = deps.monitor.downHosts(connected, deps.members());
  const blocked = Map.groupBy(blockedPaths(hosts), ({ to }) => to);
  const factsOf = (host: string): HostFacts => {
    const result = apps.replies.get(host);
    return {
      isDown: down.has(host),
      blockedFrom: blocked.get(host)?.map(({ from }) => from) ?? [],
      apps: result?.ok ? result.value : result?.error,
      probes: probesOf(host),
    };
  };
  const listed = services.flatMap(({ host: service }) =>
    (facts.endpoints.get(service) ?? []).map((endpoint): EndpointView => {
      const { address, host, namespace, workload, hasAgent } = endpoint;
      const owner = hasAgent && { host, workload: `${namespace}/${workload}` };
      return { service, address, ...owner, ...stateOf(endpoint, facts, factsOf(host)) };
    }),
  );
  const imported = services.flatMap(({ host }) => importedEndpoints(host, facts));
  return [
    ...listed,
    ...imported,
    ...entries.flatMap((entry) => outsideEndpoints(entry, probesOf)),
  ].sort(
    (a, b) =>
      a.service.localeCompare(b.service) ||
      a.address.localeCompare(b.address, "en", { numeric: true }),
  );
}

/** A partner lists only its ready endpoints, at the mesh ports of their hosts or at its gateways. */
function importedEndpoints(service: string, facts: MeshIndex): EndpointView[] {
  const imported = facts.imported(service);
  if (imported === undefined) return [];
  return imported.endpoints.map((one) => ({
    service,
    address: importedAddresses(one).join(","),
    state: "ready",
    reason: `the partner lists it, as ${principalOf(importedIdentity(imported, one))}`,
  }));
}

/** A ServiceEntry's endpoints without an agent. Agents build them, so the catalog has none. */
interface Entry {
  readonly service: CatalogService;
  readonly addresses: readonly string[];
  readonly check: string | undefined;
  readonly probers: readonly string[];
}

function entriesOf(
  services: readonly CatalogService[],
  { resources }: MeshIndex,
  connected: ReadonlySet<string>,
): Entry[] {
  const byHost = new Map(services.map((service) => [service.host, service]));
  const checks = new Map(
    ofKind(resources, "HealthCheck").map((check) => [
      `${check.metadata.namespace}/${specOf(check, "HealthCheck").serviceEntry}`,
      check,
    ]),
  );
  return ofKind(resources, "ServiceEntry").flatMap((entry) => {
    const check = checks.get(qualifiedNameOf(entry));
    const candidates = (check && specOf(check, "HealthCheck").hosts) ?? [];
    const probers = candidates.filter((host) => connected.has(host)).slice(0, PROBERS);
    return readServiceEntry(entry).hosts.flatMap((host) => {
      const service = byHost.get(canonicalHost(host));
      if (service === undefined) return [];
      const addresses = declaredAddresses(entry, host, resources);
      return { service, addresses, check: check && qualifiedNameOf(check), probers };
    });
  });
}

function declaredAddresses(
  entry: ResourceDocument,
  host: string,
  resources: readonly ResourceDocument[],
): string[] {
  const { endpoints, workloadSelector } = readServiceEntry(entry);
  if (workloadSelector === undefined)
    return endpoints?.map(({ address = host }) => address) ?? [host];
  return ofKind(resources, "WorkloadEntry").flatMap((document) => {
    const { namespace, labels: own } = document.metadata;
    const { address = [], labels } = specOf(document, "WorkloadEntry");
    const isSelected = labelsMatch(workloadSelector.labels, { ...labels, ...own });
    return isSelected && namespace === entry.metadata.namespace ? address : [];
  });
}

function outsideEndpoints(
  { service: { host: service, drainedAddresses }, addresses, check, probers }: Entry,
  probesOf: (host: string) => ProbesReport | undefined,
): EndpointView[] {
  const results = probers
    .flatMap((host) => probesOf(host)?.checked ?? [])
    .filter(({ name }) => name === check);
  const reason = check
    ? `no prober of HealthCheck ${check} has a result`
    : "no HealthCheck probes it";
  const views =
    results.length === 0
      ? addresses.map((address): EndpointView => ({ service, address, state: "unknown", reason }))
      : [...Map.groupBy(results, ({ address }) => address)].map(
          ([address, votes]): EndpointView => {
            const failure = votes.find(({ reason }) => reason !== undefined)?.reason;
            const isFailing = 2 * votes.filter((vote) => vote.isFailing).length > votes.length;
            const reason = isFailing
              ? `HealthCheck ${check} fails: ${failure ?? "no result yet"}`
              : `HealthCheck ${check} passes`;
            return { service, address, state: isFailing ? "unready" : "ready", reason };
          },
        );
  const isDrained = (address: string) =>
    drainedAddresses?.some((one) => address === one || address.startsWith(`${one}:`));
  return views.map((view) =>
    isDrained(view.address) ? { ...view, state: "drained", reason: "it is drained" } : view,
  );
}
