// Adds discovered services to the catalog. Each one that no resource declares becomes NAME in its
// namespace. Only operators decide which identity is behind a name:
// - An instance at a port that a Workload declares is that workload. It is dialled over mTLS with
//   the Workload's identity.
// - Any other instance is dialled in plaintext or as a pod of Istio, and only under an undeclared
//   name. A source cannot add endpoints to a declared service.

import ipaddr from "ipaddr.js";
import { hasServiceReadiness } from "#agent/api/ironmesh/workload-probes.ts";
import {
  type DiscoveredEndpoint,
  type DiscoveredPort,
  type DiscoveredService,
  isShard,
  sourceOf,
} from "#agent/api/operator/discovered.ts";
import { readServiceEntry } from "#agent/api/resource.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import type { Problem } from "#agent/base/result.ts";
import { advertisableAddress } from "./addresses.ts";
import type { CatalogHost, CatalogInput } from "./catalog.ts";
import { type Draft, type Gathered, serviceHostOf } from "./draft.ts";

const NAMESPACE = "default";
/**
 * A service port that reaches each instance at its own port, so that clients need not know that
 * port.
 */
export const ANY_PORT = 80;
/** Limit on the instance ports of one service that clients can address by number. */
export const DISCOVERED_PORTS_MAX = 32;

interface Declared {
  readonly endpoint: CatalogEndpoint;
  readonly service: string;
}

/** Returns the endpoints of one row, and adds a warning for those that it leaves out. */
export type RowResolver = (
  row: DiscoveredService,
  warnings: Problem[],
) => readonly CatalogEndpoint[];

export const hostOfDiscovered = ({ name, namespace = NAMESPACE }: DiscoveredService): string =>
  serviceHostOf(name, namespace);

/** Adds a draft with `rows` for each discovered service. */
export function addDiscovered({ drafts, warnings }: Gathered, input: CatalogInput): RowResolver {
  const { discovered, hosts } = input;
  if (discovered.length === 0) return () => [];
  const declared = declaredAddresses(drafts.values(), hosts);
  const contested = contestedClusterIps(input);
  const shards = Map.groupBy(discovered.filter(isShard), hostOfDiscovered);
  for (const service of discovered) {
    if (isShard(service)) continue;
    const { name, namespace = NAMESPACE } = service;
    const host = serviceHostOf(name, namespace);
    const rows = [service, ...(shards.get(host) ?? [])];
    const alias = namespace === NAMESPACE ? drafts.get(`${name}.service.consul`) : undefined;
    const known = drafts.get(host) ?? alias;
    if (known === undefined) drafts.set(host, { ...draftOf(host, service, contested), rows });
    else {
      const undeclared = rows
        .flatMap(({ endpoints }) => endpoints)
        .filter((endpoint) => !declared.has(keyOf(endpoint)));
      if (undeclared.length === 0) continue;
      const some = undeclared.slice(0, 3).map(({ address, port }) => `${address}:${port}`);
      warnings.push({
        document: titleOfDiscovered(service),
        path: "",
        reason: `has ${undeclared.length} instances (${some.join(", ")}) that belong to no Workload, and ${known.host} is declared: they get no traffic; declare them in a Workload, or in a ServiceEntry with another host`,
        severity: "warning",
      });
    }
  }
  return (row, found) => resolveEndpoints(row, declared, found);
}

function resolveEndpoints(
  row: DiscoveredService,
  declared: ReadonlyMap<string, Declared>,
  warnings: Problem[],
): CatalogEndpoint[] {
  const { namespace = NAMESPACE } = row;
  return row.endpoints.flatMap((endpoint) => {
    const workload = declared.get(keyOf(endpoint));
    const owner = workload?.endpoint.namespace ?? namespace;
    if (!row.isKubernetes || owner === namespace) return endpointOf(endpoint, namespace, workload);
    const reason = `leaves out ${keyOf(endpoint)}, which is a Workload of namespace ${owner}: call that Workload's own service`;
    warnings.push({ document: titleOfDiscovered(row), path: "", reason, severity: "warning" });
    return [];
  });
}

/**
 * The cluster IPs that also mean a host, an entry or a service of another cluster. A tenant can
 * choose its cluster IP, and must not take their traffic.
 */
function contestedClusterIps({ discovered, hosts, resources }: CatalogInput): ReadonlySet<string> {
  const clusterIps = discovered.flatMap((service) => service.clusterIps ?? []);
  if (clusterIps.length === 0) return new Set();
  const ofEntries = resources.flatMap((document) => {
    if (document.kind === "WorkloadEntry") return (document.spec as { address: string }).address;
    if (document.kind !== "ServiceEntry") return [];
    const { addresses = [], endpoints = [] } = readServiceEntry(document);
    return [...addresses, ...endpoints.map(({ address }) => address)];
  });
  const ranges = ofEntries
    .filter((text) => ipaddr.isValidCIDR(text))
    .map((text) => ipaddr.parseCIDR(text));
  const taken = new Set([
    ...hosts.flatMap(({ addresses }) => addresses),
    ...ofEntries.map(advertisableAddress),
  ]);
  const contested = new Set<string>();
  for (const address of clusterIps) {
    const isInRange =
      ranges.length > 0 && ipaddr.subnetMatch(ipaddr.parse(address), { ranges }) === "ranges";
    if (isInRange || taken.has(address)) contested.add(address);
    taken.add(address);
  }
  return contested;
}

/** Indexes every declared workload port by address and port, over all addresses of its host. */
function declaredAddresses(
  drafts: Iterable<Draft>,
  hosts: readonly CatalogHost[],
): ReadonlyMap<string, Declared> {
  const addressesOf = new Map(hosts.map(({ name, addresses }) => [name, addresses]));
  const found = new Map<string, Declared>();
  for (const { name, endpoints } of drafts) {
    for (const endpoint of endpoints.map(withoutServiceReadiness)) {
      const addresses = new Set([endpoint.address, ...(addressesOf.get(endpoint.host) ?? [])]);
      const listenAddresses = [...addresses].flatMap((address) =>
        endpoint.ports.flatMap(({ targetPort: port, isUdp }) => [
          { address, port },
          ...(isUdp === true ? [{ address, port, isUdp }] : []),
        ]),
      );
      for (const listenAddress of listenAddresses)
        if (
          endpoint.portConflicts?.includes(
            formatListenAddress(listenAddress.address, listenAddress.port),
          ) !== true &&
          !(endpoint.isUnready && found.has(keyOf(listenAddress)))
        )
          found.set(keyOf(listenAddress), { endpoint, service: name });
    }
  }
  return found;
}

/** A discovered service on the same port has another role, which its source checks. */
function withoutServiceReadiness(endpoint: CatalogEndpoint): CatalogEndpoint {
  if (!hasServiceReadiness(endpoint)) return endpoint;
  const { probedService, closeAfterDownMs: _, ...common } = endpoint;
  const { isUnready: _unready, isProbed: _probed, ...ready } = common;
  return probedService === undefined ? common : ready;
}

function draftOf(host: string, service: DiscoveredService, contested: ReadonlySet<string>): Draft {
  const { name, namespace = NAMESPACE } = service;
  const ports = new Map(
    portsOf(service).map((one) => [
      isUdpPort(one) ? `${one.port}/udp` : one.port,
      { ...one, from: titleOfDiscovered(service) },
    ]),
  );
  return {
    host,
    name,
    namespace,
    isDiscovered: true,
    source: sourceOf(service),
    ...(service.source === undefined ? {} : { isForeign: true }),
    ...(service.isHeadless === undefined ? {} : { isHeadless: true }),
    ports,
    ...(service.clusterIps && {
      clusterIps: service.clusterIps.filter((address) => !contested.has(address)),
    }),
    endpoints: [],
  };
}

/** The service's ports: those that it lists, or else those that its endpoints imply. */
export function portsOf({
  ports,
  endpoints,
  protocol,
}: DiscoveredService): readonly DiscoveredPort[] {
  if (ports !== undefined) return ports;
  const numbers = [...new Set(endpoints.map(({ port }) => port))].sort((a, b) => a - b);
  const implied = new Set([ANY_PORT, ...numbers.slice(0, DISCOVERED_PORTS_MAX)]);
  // The service's protocol is that of the port behind ANY_PORT. Further ports may have any other.
  const further = new Set(endpoints.map(({ servicePort }) => servicePort));
  return [...implied].map((port) => ({
    port,
    name: "",
    protocol: further.has(port) ? "" : protocol,
  }));
}

function endpointOf(
  found: DiscoveredEndpoint,
  namespace: string,
  declared: Declared | undefined,
): CatalogEndpoint {
  const { address, port, weight, labels, servicePort, isUdp, istio, isUnready, hostname } = found;
  const servicePorts = servicePort === undefined ? [...new Set([ANY_PORT, port])] : [servicePort];
  const targets = servicePorts.map((number) => ({
    port: number,
    targetPort: port,
    ...(isUdp === undefined ? {} : { isUdp }),
  }));
  if (declared !== undefined)
    return {
      ...declared.endpoint,
      ports: targets,
      calledAs: declared.service,
      ...(isUnready && { isUnready, isProbed: undefined }),
    };
  return {
    address,
    host: "",
    workload: "",
    namespace,
    serviceAccount: "",
    labels,
    weight,
    ports: targets,
    hasAgent: false,
    ...(istio && { istio }),
    ...(isUnready && { isUnready }),
    ...(hostname === undefined ? {} : { hostname }),
  };
}

const keyOf = ({
  address,
  port,
  isUdp,
}: Pick<DiscoveredEndpoint, "address" | "port" | "isUdp">): string =>
  formatListenAddress(address, port, isUdp);

export const titleOfDiscovered = (service: DiscoveredService): string =>
  `service ${service.name} of source ${sourceOf(service)}`;
