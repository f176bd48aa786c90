// Builds the dashboard's data for one service: its endpoints, the routes and policies that apply to
// it, and their recent changes.

import { kindOf } from "#agent/api/kinds.ts";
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
import { importedAddresses, importedIdentity } from "#registry/model/partners.ts";
import type { IndexedChange } from "./change-index.ts";
import { matchedOf } from "./policies-view.ts";
import { effectOf } from "./resource-text.ts";

const CHANGES_MAX = 10;

export interface ServiceQuery {
  readonly host: string;
  readonly connectedHosts: readonly string[];
  /** Newest first. */
  readonly changes: readonly IndexedChange[];
  /** The resources as they were before those changes. */
  readonly former: readonly ResourceDocument[];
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
      kind: kindOf(document),
      effect: effectOf(document),
      title: `${document.metadata.namespace}/${document.metadata.name}`,
    })),
    changes: changesOf(relatedLines(service, facts, query.former, concerned), query.changes),
  };
}

function endpointsOf(
  { host }: CatalogService,
  facts: MeshIndex,
  connected: readonly string[],
): EndpointView[] {
  const imported = facts.imported(host);
  if (imported !== undefined)
    return imported.endpoints.map((one) => ({
      addresses: importedAddresses(one),
      host: "",
      workload: `${imported.partner}/${imported.namespace}/${one.workload}`,
      version: one.labels["version"],
      identity: importedIdentity(imported, one),
      isConnected: undefined,
    }));
  return facts.endpointsOf(host).map((endpoint) => {
    const { address, workload, namespace, labels, hasAgent, ports } = endpoint;
    const at = address.includes(":") ? `[${address}]` : address;
    return {
      addresses:
        ports.length === 0 ? [address] : ports.map(({ targetPort }) => `${at}:${targetPort}`),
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
    const { workloads = [], services = [] } = matchedOf(facts).reach.of(document) ?? {};
    return services.includes(host) || workloads.some((one) => workloadNames.has(one));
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
        return reaches(document);
    }
  };
}

/**
 * Returns a predicate for the audit lines about the resources that apply to a service, or did in a
 * `former` state. Those are not kept for ever, so every resource with the service's name is included.
 */
export function relatedLines(
  service: CatalogService,
  facts: MeshIndex,
  former: readonly ResourceDocument[],
  concerned = facts.resources.filter(concerning(service, facts)),
): (line: string) => boolean {
  const titles = new Set([...concerned, ...former.filter(concerning(service, facts))].map(titleOf));
  return (line) => {
    const [, kind, name] = /^(?:apply |delete )?([A-Z]\w*) ([^\s:]+)/.exec(line) ?? [];
    return titles.has(`${kind} ${name}`) || name === `${service.namespace}/${service.name}`;
  };
}

function changesOf(
  isRelated: (line: string) => boolean,
  changes: readonly IndexedChange[],
): ServiceView["changes"] {
  return changes
    .values()
    .flatMap(({ version, atMs, user, lines }) =>
      lines
        .filter(isRelated)
        .map((action) => ({ version, atMs, user, action }))
        .reverse(),
    )
    .take(CHANGES_MAX)
    .toArray();
}
