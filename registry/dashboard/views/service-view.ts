// Builds the dashboard's data for one service: its endpoints, the routes and policies that apply to
// it, and their recent changes.

import {
  readAuthorizationPolicy,
  readDestinationRule,
  readPeerAuthentication,
  readServiceEntry,
  readVirtualService,
  readWorkload,
  titleOf,
} from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { EndpointView, ServiceView } from "#agent/api/session/edges.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import { coversHost, HostResolver, meshHost } from "#agent/policy/match/hosts.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { IndexedChange } from "./change-index.ts";
import { matchedOf } from "./policies-view.ts";

const CHANGES_MAX = 10;

export interface ServiceQuery {
  readonly host: string;
  readonly connectedHosts: readonly string[];
  /** Newest first. */
  readonly changes: readonly IndexedChange[];
}

/** Undefined: there is no such service. */
export function serviceView(facts: MeshIndex, query: ServiceQuery): ServiceView | undefined {
  const service = facts.services.get(query.host);
  if (service === undefined) return undefined;
  const concerned = facts.resources.filter(concerning(service, facts));
  const { host, name, namespace, vip4, vip6, ports } = service;
  return {
    host,
    name,
    namespace,
    addresses: [vip4, vip6],
    ports,
    endpoints: endpointsOf(service, facts, query.connectedHosts),
    policies: concerned.map((document) => ({
      kind: document.kind,
      title: `${document.metadata.namespace}/${document.metadata.name}`,
    })),
    changes: changesOf(service, concerned, query.changes),
  };
}

function endpointsOf(
  { host }: CatalogService,
  facts: MeshIndex,
  connected: readonly string[],
): EndpointView[] {
  return facts.endpointsOf(host).map((endpoint) => {
    const { address, workload, namespace, labels, hasAgent, ports } = endpoint;
    const at = address.includes(":") ? `[${address}]` : address;
    return {
      address: ports.map(({ targetPort }) => `${at}:${targetPort}`).join(", ") || address,
      host: endpoint.host,
      workload: `${namespace}/${workload}`,
      version: labels["version"],
      identity: hasAgent ? facts.workload(namespace, workload)?.identity : undefined,
      isConnected: hasAgent ? connected.includes(endpoint.host) : undefined,
    };
  });
}

/**
 * Returns a predicate for the resources that apply to a service. As on agents, rules match by host,
 * and policies by the workloads they select.
 */
function concerning(
  { host }: CatalogService,
  facts: MeshIndex,
): (document: ResourceDocument) => boolean {
  const resolver = new HostResolver([...facts.services.values()]);
  const names = (written: string, namespace: string): boolean => {
    const resolved = resolver.resolve(written, namespace);
    return coversHost(resolved, host);
  };
  const backing = facts
    .endpointsOf(host)
    .flatMap(({ namespace, workload }) => facts.workload(namespace, workload) ?? []);
  const selects = (namespace: string, wanted: { readonly [name: string]: string }): boolean =>
    backing.some(
      (one) =>
        (namespace === ROOT_NAMESPACE || namespace === one.namespace) &&
        labelsMatch(wanted, one.labels),
    );
  const workloadNames = new Set(backing.map(({ namespace, name }) => `${namespace}/${name}`));
  const reaches = (document: ResourceDocument): boolean => {
    const { workloads = [] } = matchedOf(facts).reach.of(document) ?? {};
    return workloads.some((one) => workloadNames.has(one));
  };
  return (document) => {
    const { namespace } = document.metadata;
    switch (document.kind) {
      case "Workload":
        return (readWorkload(document).services ?? []).some(
          (service) => meshHost(service.name, namespace) === host,
        );
      case "VirtualService":
        return (readVirtualService(document).hosts ?? []).some((one) => names(one, namespace));
      case "DestinationRule":
        return names(readDestinationRule(document).host, namespace);
      case "ServiceEntry":
        return readServiceEntry(document).hosts.some((one) => names(one, namespace));
      case "AuthorizationPolicy": {
        const { selector, targetRefs } = readAuthorizationPolicy(document);
        return targetRefs ? reaches(document) : selects(namespace, selector?.matchLabels ?? {});
      }
      case "PeerAuthentication": {
        const { matchLabels } = readPeerAuthentication(document).selector ?? {};
        // Agents ignore a PeerAuthentication with a selector in the root namespace.
        return selects(namespace, matchLabels ?? {}) && (!matchLabels || reaches(document));
      }
      default:
        return false;
    }
  };
}

/**
 * Recent changes to the resources that apply. A deleted resource cannot be matched, so rules with
 * the service's name are always included.
 */
function changesOf(
  { name, namespace }: CatalogService,
  concerned: readonly ResourceDocument[],
  changes: readonly IndexedChange[],
): ServiceView["changes"] {
  const titles = new Set(concerned.map(titleOf));
  for (const kind of ["VirtualService", "DestinationRule", "Workload"])
    titles.add(`${kind} ${namespace}/${name}`);
  return changes
    .values()
    .flatMap(({ version, atMs, user, lines }) =>
      lines
        .filter((what) => titles.has(what.slice(what.indexOf(" ") + 1)))
        .map((action) => ({ version, atMs, user, action }))
        .reverse(),
    )
    .take(CHANGES_MAX)
    .toArray();
}
