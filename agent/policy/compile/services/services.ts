// Collects the services and endpoints that the rest of the compiler uses, from the catalog and from
// ServiceEntries.

import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { isOneAddress, isUnixSocket } from "#agent/api/schema/policy-values.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { asDrained } from "#agent/api/session/drain.ts";
import type { CatalogEndpoint, CatalogService, EndpointPort } from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { type PortProtocol, portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isExportedTo, namespaceOf } from "#agent/policy/match/exported.ts";
import { isDiscoveredName, meshHost } from "#agent/policy/match/hosts.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { topologyLabels } from "#agent/policy/match/locality.ts";
import type { Service } from "#agent/policy/snapshot.ts";

export interface ServiceSource {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  readonly isDiscovered: true | undefined;
  readonly isForeign?: true | undefined;
  readonly isHeadless?: true | undefined;
  /** See Service. */
  readonly undeclaredPorts?: Service["undeclaredPorts"];
  readonly vip4: string | undefined;
  readonly vip6: string | undefined;
  readonly addresses: readonly string[];
  readonly blocks: readonly string[];
  readonly isExternal: boolean;
  /**
   * Names that its servers' certificates must match, unless a DestinationRule sets others.
   * Undefined: its host.
   */
  readonly certificateNames: readonly string[] | undefined;
  readonly exportTo: readonly string[] | undefined;
  /**
   * The service is only a ServiceEntry with resolution NONE, so traffic goes to its original
   * destination.
   */
  readonly isOriginalDst: boolean;
  readonly ports: readonly PortSource[];
  readonly endpoints: readonly EndpointSource[];
  /**
   * Variants for client namespaces that see a different ServiceEntry for the host. Absent: there
   * are none.
   */
  readonly others?: ReadonlyMap<string, ServiceSource>;
  /**
   * Index of the wildcard service that covers this name (wildcard-hosts.ts). Absent: the service
   * has its own declaration.
   */
  readonly within?: number;
}

/** `lookup` is set if the address is a host name. */
export type EndpointSource = CatalogEndpoint & { readonly lookup?: Lookup };
/** Whether all addresses of the name are used, or only the first. */
export type Lookup = "all" | "first";

export interface PortSource extends PortProtocol {
  readonly port: number;
  readonly name: string;
  /** See ServicePort. */
  readonly takesAll?: true;
}

type Entry = Rule<ServiceEntrySpec>;
type Catalog = {
  readonly services: readonly CatalogService[];
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
};

/**
 * Returns the variant of the service that a client sees. `client` is a client key, as in
 * exported.ts.
 */
export const sourceFor = (service: ServiceSource, client: string): ServiceSource =>
  service.others?.get(namespaceOf(client)) ?? service;

export function collectServices(
  catalog: Catalog,
  sources: Sources,
  problems: ProblemList,
  /** Namespaces of this host's workloads. */
  viewers: readonly string[],
): ServiceSource[] {
  const entries = entriesByHost(sources.ServiceEntry);
  const found = new Map<string, ServiceSource>();
  const described = [...catalog.services, ...undeclared(catalog.services, sources)];
  const known = { catalog, sources, problems };
  for (const service of described) {
    const host = canonicalHost(service.host);
    if (found.has(host)) continue;
    const declared = entries.get(host) ?? [];
    const seen = viewers.map((viewer) => [viewer, entryVisibleTo(declared, viewer)] as const);
    const commonEntry =
      entryVisibleTo(declared, SYSTEM_NAMESPACE) ?? seen.find(([, one]) => one)?.[1] ?? declared[0];
    const make = (entry: Entry | undefined) =>
      sourceOf(service, entry, { ...known, isAlone: declared.length === 1 });
    const others = seen.flatMap(([viewer, entry]) =>
      entry === undefined || entry === commonEntry ? [] : [[viewer, make(entry)] as const],
    );
    const common = make(commonEntry);
    const used = [commonEntry, ...seen.map(([, entry]) => entry)];
    warnAboutShadowed(declared, used, host, problems);
    found.set(host, {
      ...common,
      ...(others.length === 0
        ? {}
        : {
            addresses: [common, ...others.map(([, one]) => one)].flatMap((one) => one.addresses),
            others: new Map(others),
          }),
    });
  }
  return [...found.values()];
}

function sourceOf(
  service: CatalogService,
  entry: Entry | undefined,
  known: {
    readonly catalog: Catalog;
    readonly sources: Sources;
    readonly problems: ProblemList;
    /** No other ServiceEntry declares the host. */
    readonly isAlone: boolean;
  },
): ServiceSource {
  const host = canonicalHost(service.host);
  const all = known.catalog.endpoints.get(service.host) ?? [];
  const isOwn =
    known.isAlone || entry === undefined || host === meshHost(service.name, service.namespace);
  const listed = isOwn ? all : all.filter((one) => picks(entry, one));
  const isReachable = entry !== undefined && entry.isFailClosed !== true;
  const own = isReachable ? entryEndpoints(entry, host, { ...known, listed }) : [];
  const drained = new Set(service.drainedAddresses);
  const withDrain = (endpoint: EndpointSource) =>
    !endpoint.hasAgent && drained.has(endpoint.address) ? asDrained(endpoint) : endpoint;
  return {
    host,
    name: service.name,
    namespace: ownerOf(service, host, entry),
    isDiscovered: service.isDiscovered,
    isForeign: service.isForeign,
    isHeadless: service.isHeadless,
    undeclaredPorts: undeclaredPortsOf(service, host, isReachable),
    vip4: service.vip4 || undefined,
    vip6: service.vip6 ? canonicalAddress(service.vip6) : undefined,
    addresses: entry === undefined ? (service.clusterIps ?? []) : entryAddresses(entry),
    blocks: entry?.spec.addresses?.filter((text) => !isOneAddress(text)) ?? [],
    isExternal: entry !== undefined && entry.spec.location !== "MESH_INTERNAL",
    certificateNames: entry?.spec.subjectAltNames,
    exportTo: entry?.spec.exportTo,
    isOriginalDst:
      isReachable && (entry.spec.resolution ?? "NONE") === "NONE" && listed.length === 0,
    ports: service.ports.flatMap((port) => {
      const read = readPort(port);
      // Agents receive datagrams only through virtual IPs.
      if (read.protocol === "udp" && service.vip4 === "" && entry !== undefined) return [];
      const isFree = entry !== undefined && isWithoutAddress(service.host, entry);
      return isFree && read.protocol === "tcp" && !read.isTls ? { ...read, takesAll: true } : read;
    }),
    endpoints: [...listed.map(withDiscoveredLookup), ...own.map(withDrain)],
  };
}

const withDiscoveredLookup = (endpoint: CatalogEndpoint): EndpointSource =>
  isDiscoveredName(endpoint.address) ? { ...endpoint, lookup: "all" } : endpoint;

/** A ServiceEntry's host may be a real DNS name, and a discovered service has one in its source. */
function undeclaredPortsOf(
  { vip4, isDiscovered, clusterIps }: CatalogService,
  host: string,
  hasEntry: boolean,
): Service["undeclaredPorts"] {
  // A pod of an Istio mesh would get them in plaintext, and without its waypoint.
  if (vip4 === "" || clusterIps !== undefined) return undefined;
  if (isDiscovered === true) return "endpoints";
  return hasEntry && !host.endsWith(".mesh") ? "host" : undefined;
}

/** Needed because the server lists the workloads that any ServiceEntry for the host selects. */
const picks = ({ namespace, spec: { workloadSelector } }: Entry, one: CatalogEndpoint): boolean =>
  workloadSelector?.labels !== undefined &&
  one.namespace === namespace &&
  labelsMatch(workloadSelector.labels, one.labels);

/**
 * The declaring namespace. The catalog has one per host, but a ServiceEntry applies only where it
 * is visible.
 */
const ownerOf = ({ name, namespace }: CatalogService, host: string, entry?: Entry): string =>
  host === meshHost(name, namespace) ? namespace : (entry?.namespace ?? namespace);

/** True if only the dialled port can identify the service. */
const isWithoutAddress = (host: string, { spec }: Entry): boolean =>
  (spec.addresses ?? []).length === 0 &&
  (host.startsWith("*") || (spec.resolution ?? "NONE") === "NONE");

const readPort = ({ port, name, protocol }: CatalogService["ports"][number]): PortSource => ({
  port,
  name,
  ...portProtocol(protocol, name, port),
});

export const canonicalHost = (written: string): string => written.toLowerCase().replace(/\.$/, "");

/** Each list is in order of precedence. */
function entriesByHost(entries: readonly Entry[]): Map<string, Entry[]> {
  const byHost = new Map<string, Entry[]>();
  for (const entry of entries)
    for (const host of new Set(entry.spec.hosts.map(canonicalHost))) {
      addTo(byHost, host, entry);
    }
  return byHost;
}

/** An entry that is private to its namespace takes precedence there, as in Istio. */
function entryVisibleTo(entries: readonly Entry[], viewer: string): Entry | undefined {
  const seen = entries.filter(({ namespace, spec }) =>
    isExportedTo(viewer, namespace, spec.exportTo),
  );
  return seen.find((entry) => isPrivate(entry)) ?? seen[0];
}

const isPrivate = ({ namespace, spec: { exportTo = [] } }: Entry): boolean =>
  exportTo.length > 0 && exportTo.every((to) => to === "." || to === namespace);

/** Warns about entries that another entry for the same host shadows. */
function warnAboutShadowed(
  entries: readonly Entry[],
  used: readonly (Entry | undefined)[],
  host: string,
  problems: ProblemList,
): void {
  for (const entry of entries) {
    if (used.includes(entry)) continue;
    const other = entryVisibleTo(entries, entry.namespace);
    if (other === entry || other === undefined) continue;
    const at = entry.spec.hosts.findIndex((written) => canonicalHost(written) === host);
    problems.warn(
      entry.title,
      `spec.hosts[${at}]`,
      `is already declared by ${other.title}, which is older, or first by name`,
    );
  }
}

/**
 * Services that resources declare but the catalog does not have yet. Rules can refer to them, but
 * they have no virtual IPs.
 */
function undeclared(known: readonly CatalogService[], sources: Sources): CatalogService[] {
  const hosts = new Set(known.map((s) => canonicalHost(s.host)));
  const added = new Map<string, CatalogService>();
  for (const { namespace, spec } of sources.ServiceEntry) {
    for (const host of spec.hosts.map(canonicalHost)) {
      if (hosts.has(host) || added.has(host)) continue;
      const ports = spec.ports.map((p) => ({
        port: p.number,
        name: p.name,
        protocol: p.protocol ?? "",
      }));
      added.set(host, { host, name: host, namespace, vip4: "", vip6: "", ports });
    }
  }
  for (const { namespace, spec } of sources.Workload) {
    for (const { name, ports } of spec.services ?? []) {
      const host = meshHost(name, namespace);
      if (hosts.has(host)) continue;
      const before = added.get(host)?.ports ?? [];
      const more = ports
        .filter((p) => !before.some((q) => q.port === p.port && isUdpPort(q) === isUdpPort(p)))
        .map((p) => ({ port: p.port, name: p.name ?? "", protocol: p.protocol ?? "" }));
      added.set(host, { host, name, namespace, vip4: "", vip6: "", ports: [...before, ...more] });
    }
  }
  return [...added.values()];
}

const entryAddresses = ({ spec }: Entry): string[] =>
  (spec.addresses ?? []).flatMap((text) =>
    isOneAddress(text) ? (canonicalAddress(text.replace(/\/.*$/, "")) ?? []) : [],
  );

function entryEndpoints(
  entry: Entry,
  host: string,
  known: {
    readonly catalog: Catalog;
    readonly sources: Sources;
    readonly problems: ProblemList;
    /** The service's endpoints in the catalog. */
    readonly listed: readonly CatalogEndpoint[];
  },
): EndpointSource[] {
  const { namespace, spec } = entry;
  const lookup = LOOKUPS.get(spec.resolution ?? "NONE");
  if (["NONE", undefined].includes(spec.resolution)) return [];
  if (spec.resolution === "DYNAMIC_DNS")
    return [{ ...entryEndpoint(spec, namespace, { address: host }), lookup: "first" }];
  const own = (spec.endpoints ?? []).map((endpoint) => entryEndpoint(spec, namespace, endpoint));
  const wanted = spec.workloadSelector?.labels;
  const selected =
    wanted === undefined
      ? []
      : [
          ...selectedMachines(spec, namespace, wanted, known.sources),
          ...selectedWorkloads(spec, namespace, wanted, known.catalog).filter(
            (one) => !known.listed.some((other) => isSameWorkload(one, other)),
          ),
        ];
  // Without endpoints, the service's own host is resolved, as in Istio. A wildcard cannot be
  // resolved.
  const isByHost = wanted === undefined && own.length === 0 && !host.startsWith("*");
  const all =
    isByHost && lookup !== undefined
      ? [entryEndpoint(spec, namespace, { address: host })]
      : [...own, ...selected];
  known.problems.work?.spend(all.length);
  return all.flatMap((endpoint) => withLookup(endpoint, lookup, entry, known.problems));
}

const isSameWorkload = (one: CatalogEndpoint, other: CatalogEndpoint): boolean =>
  one.workload === other.workload &&
  one.namespace === other.namespace &&
  one.host === other.host &&
  one.address === other.address;

const LOOKUPS: ReadonlyMap<string, Lookup> = new Map([
  ["DNS", "all"],
  ["DNS_ROUND_ROBIN", "first"],
]);

/**
 * Marks a host name for DNS lookup, or drops the endpoint with a warning if it cannot be resolved.
 */
function withLookup(
  endpoint: CatalogEndpoint,
  lookup: Lookup | undefined,
  { title }: Entry,
  problems: ProblemList,
): EndpointSource[] {
  if (canonicalAddress(endpoint.address) !== undefined || isUnixSocket(endpoint.address))
    return [endpoint];
  const address = canonicalHost(endpoint.address);
  if (lookup !== undefined) return [{ ...endpoint, address, lookup }];
  const reason = `leaves out endpoint ${address}: it is a host name, which needs resolution DNS`;
  problems.warn(title, "spec", reason);
  return [];
}

function selectedMachines(
  spec: ServiceEntrySpec,
  namespace: string,
  wanted: { readonly [name: string]: string },
  sources: Sources,
): CatalogEndpoint[] {
  return sources.WorkloadEntry.filter((entry) => entry.namespace === namespace)
    .map((entry) => ({
      name: entry.name,
      spec: { ...entry.spec, labels: { ...entry.labels, ...entry.spec.labels } },
    }))
    .filter((entry) => labelsMatch(wanted, entry.spec.labels))
    .map((entry) => entryEndpoint(spec, namespace, entry.spec, entry.name));
}

type EndpointSpec = NonNullable<ServiceEntrySpec["endpoints"]>[number];

const entryEndpoint = (
  service: ServiceEntrySpec,
  namespace: string,
  endpoint: EndpointSpec,
  workload = "",
): CatalogEndpoint => ({
  address: endpoint.address,
  host: "",
  workload,
  namespace,
  serviceAccount: endpoint.serviceAccount ?? "",
  labels: { ...endpoint.labels, ...topologyLabels(endpoint.locality, endpoint.network) },
  weight: endpoint.weight || 1,
  // Plain indexing is unsafe, because a port may be named `constructor`.
  ports: service.ports.map((p) =>
    endpointPort(p, new Map(Object.entries(endpoint.ports ?? {})).get(p.name)),
  ),
  hasAgent: false,
});

const endpointPort = (
  port: ServiceEntrySpec["ports"][number],
  targetPort = port.targetPort ?? port.number,
): EndpointPort => ({
  port: port.number,
  targetPort,
  ...(isUdpPort(port) ? { isUdp: true } : {}),
});

/**
 * The mesh Workloads that a ServiceEntry selects. They are found among the existing endpoints and
 * dialled at the entry's ports.
 */
function selectedWorkloads(
  spec: ServiceEntrySpec,
  namespace: string,
  wanted: { readonly [name: string]: string },
  catalog: Catalog,
): CatalogEndpoint[] {
  const found = new Map<string, CatalogEndpoint>();
  for (const endpoints of catalog.endpoints.values())
    for (const endpoint of endpoints) {
      if (endpoint.namespace !== namespace || endpoint.workload === "") continue;
      if (!labelsMatch(wanted, endpoint.labels)) continue;
      const ports = spec.ports.map((p) => endpointPort(p));
      const key = `${endpoint.workload} ${endpoint.host} ${endpoint.address}`;
      if (!(endpoint.isUnready && found.has(key))) found.set(key, { ...endpoint, ports });
    }
  return [...found.values()];
}
