// Selects the part of a host's configuration that can act on its recorded calls.

import type { CallGroup } from "#agent/api/messages/call-record.ts";
import { networkOf } from "#agent/api/networks.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { addTo } from "#agent/base/add-to.ts";
import { isMeshHost } from "#agent/policy/match/hosts.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { representatives, selects } from "#registry/changes/dry-compile-slice.ts";
import { type Part, partOf } from "#registry/changes/mesh-parts.ts";
import { isGateway, labelOf } from "#registry/changes/rule-references.ts";
import { memo } from "#registry/model/incremental.ts";

/** With `keepsWorkloads`, it has also the Workloads that made and received none of the calls. */
export function replayedPart(
  candidate: Candidate,
  host: string,
  groups: readonly CallGroup[],
  keepsWorkloads = false,
): Part {
  const { publication, catalog } = candidate;
  const connections = groups.map(({ connection }) => connection);
  const all = publication.withoutRoutingFor(host);
  const hasKind = (wanted: string) => all.some(({ kind }) => kind === wanted);
  // An external name resolves if any client of the host sees it, and Sidecars distinguish the clients.
  const isExternal = connections.some(mayLeaveMesh);
  // The certificate that a pod gets depends on all Workloads of the host.
  const isWhole =
    keepsWorkloads || hasKind("KubernetesCluster") || (isExternal && hasKind("Sidecar"));
  const workloads = publication.workloadsOn(host);
  const names = new Set(connections.map(({ workload }) => workload.split("/")[1]));
  const kept = new Set([
    ...workloads.filter((one) => names.has(one.metadata.name) || isGateway(one)),
    ...(isExternal ? representatives(workloads, ({ metadata }) => metadata.namespace) : []),
  ]);
  // Any Workload can name the host's network.
  const placed = workloads.find(({ metadata }) => networkOf(metadata.labels ?? {}));
  if (placed !== undefined) kept.add(placed);
  const labelSets = Array.from(kept, ({ metadata }) => metadata.labels ?? {});
  const isNeeded = (one: ResourceDocument): boolean =>
    one.kind === "Workload"
      ? kept.has(one)
      : one.kind !== "AuthorizationPolicy" || labelSets.some((labels) => selects(one, labels));
  const labels = connections.flatMap((connection) => {
    const { service = "", destination, port } = connection;
    if (!mayLeaveMesh(connection)) return labelOf(service);
    const found = byDestination(catalog.services, catalog.endpoints);
    const others = [`${port}`, `${destination}`, `${destination} ${port}`];
    return [labelOf(service), ...others.flatMap((key) => found.get(key) ?? [])];
  });
  return partOf(candidate, isWhole ? all : all.filter(isNeeded), labels);
}

const mayLeaveMesh = ({ side, service = "" }: CallGroup["connection"]): boolean =>
  side === "outbound" && !service.endsWith(".mesh");

/**
 * The labels of the services that may take a call without a name in the mesh: external ones by their
 * ports, and all by their addresses and their endpoints' `ADDRESS PORT`.
 */
const byDestination = memo(
  (services: CatalogView["services"], endpoints: CatalogView["endpoints"]) => {
    const found = new Map<string, string[]>();
    for (const service of services) {
      const { host, ports, vip4, vip6, clusterIps = [] } = service;
      const keys = [
        ...[vip4, vip6, ...clusterIps],
        ...(isMeshHost(service) ? [] : ports.map(({ port }) => `${port}`)),
        ...(endpoints.get(host) ?? []).flatMap(({ address, otherAddresses = [], ports }) =>
          [address, ...otherAddresses].flatMap((at) =>
            ports.map(({ targetPort }) => `${at} ${targetPort}`),
          ),
        ),
      ];
      for (const key of keys) addTo(found, key, labelOf(host));
    }
    return found;
  },
);
