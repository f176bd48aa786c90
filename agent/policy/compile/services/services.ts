// Collects the services and endpoints that the rest of the compiler uses, from the catalog and from
// ServiceEntries.

import { hasServiceReadiness } from "#agent/api/ironmesh/workload-probes.ts";
import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { isOneAddress, isUnixSocket } from "#agent/api/schema/policy-values.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { asDrained } from "#agent/api/session/drain.ts";
import type { CatalogEndpoint, CatalogService, EndpointPort } from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { type PortProtocol, portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { EndpointCheck } from "#agent/policy/health-checks.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isExportedTo, namespaceOf } from "#agent/policy/match/exported.ts";
import { isDiscoveredName, isMeshHost, meshHost } from "#agent/policy/match/hosts.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { topologyLabels } from "#agent/policy/match/locality.ts";
import type { Service } from "#agent/policy/snapshot.ts";
import type { Clients } from "./clients.ts";
import { checkOf, withCheck } from "./endpoint-checks.ts";
import {
  chooseEntries,
  type Declarations,
  type Entry,
  entriesByPort,
  portKey,
  resolutionOf,
  shadowedReason,
} from "./entry-precedence.ts";
import { importedEndpoints, type PartnerOrigin } from "./partners.ts";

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
  readonly exportTo: readonly string[] | undefined;
  /** All variants list the same ports. */
  readonly ports: readonly PortSource[];
  /** Ports that only other variants declare. They are hidden from this variant's clients. */
  readonly absentPorts?: ReadonlySet<number>;
  readonly endpoints: readonly EndpointSource[];
  /** Variants for clients that use other ServiceEntries for the host, by client key. Absent: none. */
  readonly others?: ReadonlyMap<string, ServiceSource>;
  /**
   * Index of the wildcard service that covers this name (wildcard-hosts.ts). Absent: the service
   * has its own declaration.
   */
  readonly within?: number;
}

/** `lookup` is set if the address is a host name. */
export type EndpointSource = CatalogEndpoint & {
  readonly lookup?: Lookup;
  readonly healthCheck?: EndpointCheck;
  readonly partner?: PartnerOrigin;
};
/** Whether all addresses of the name are used, or only the first. */
export type Lookup = "all" | "first";

export interface PortSource extends PortProtocol {
  readonly port: number;
  readonly name: string;
  /** See ServicePort. */
  readonly takesAll?: true;
  /** The port's resolution is NONE, so traffic goes to its original destination. */
  readonly isOriginalDst?: true;
  /**
   * Names that its servers' certificates must match, unless a DestinationRule sets others. Absent:
   * the service's host.
   */
  readonly certificateNames?: readonly string[];
}

type Catalog = {
  readonly services: readonly CatalogService[];
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
};

/**
 * Returns the variant of the service that a client sees. `client` is a client key, as in
 * exported.ts.
 */
export const sourceFor = (service: ServiceSource, client: string): ServiceSource =>
  service.others?.get(client) ?? service.others?.get(namespaceOf(client)) ?? service;

/** Like sourceFor(), but undefined if no declaration is exported to the client. */
export function visibleSource(common: ServiceSource, client: string): ServiceSource | undefined {
  const service = sourceFor(common, client);
  return isExportedTo(client, service.namespace, service.exportTo) ? service : undefined;
}

interface ServicesDeps {
  readonly catalog: Catalog;
  readonly sources: Sources;
  readonly problems: ProblemList;
  /** Undefined: only the common variant is needed. */
  readonly clients: Clients | undefined;
}

export function collectServices(
  catalog: Catalog,
  sources: Sources,
  problems: ProblemList,
  clients?: Clients,
): ServiceSource[] {
  const byHost = entriesByHost(sources.ServiceEntry);
  const found = new Map<string, ServiceSource>();
  const imported = importedEndpoints(sources.TrustDomain);
  const deps = { catalog, sources, problems, clients };
  for (const service of withUndeclared(catalog.services, sources)) {
    const host = canonicalHost(service.host);
    if (found.has(host)) continue;
    const owner = isMeshHost(service) ? service.namespace : undefined;
    const declared = { host, owner, entries: byHost.get(host) ?? [] };
    warnAboutShadowed(declared, problems);
    const source = withVariants(service, declared, deps);
    const endpoints = imported.get(host);
    found.set(host, endpoints === undefined ? source : { ...source, endpoints });
  }
  return [...found.values()];
}

function withVariants(
  service: CatalogService,
  declared: Declarations,
  deps: ServicesDeps,
): ServiceSource {
  if (declared.entries.length === 0) return buildVariant(service, declared, [], deps);
  const { clients } = deps;
  const chosen = new Map<string, readonly Entry[]>();
  for (const client of [SYSTEM_NAMESPACE, ...(clients?.keys ?? [])]) {
    const entries = chooseEntries(declared, client, clients?.egressOf(client) ?? []);
    if (entries.length > 0 || declared.owner !== undefined) chosen.set(client, entries);
  }
  const [commonEntries = declared.entries.slice(0, 1)] = chosen.values();
  const common = buildVariant(service, declared, commonEntries, deps);
  const others = new Map<string, ServiceSource>();
  for (const [client, entries] of chosen) {
    const inherited = client.includes("/") ? chosen.get(namespaceOf(client)) : commonEntries;
    if (entries.length !== inherited?.length || entries.some((entry, i) => entry !== inherited[i]))
      others.set(client, buildVariant(service, declared, entries, deps));
  }
  if (others.size === 0) return common;
  // The data path finds the service by address or port first, and then the client's variant.
  const variants = [common, ...others.values()];
  return {
    ...common,
    addresses: [...new Set(variants.flatMap(({ addresses }) => addresses))],
    blocks: [...new Set(variants.flatMap(({ blocks }) => blocks))],
    ports: common.ports.map(({ takesAll: _, ...port }, i) => {
      const declaring = variants.flatMap(({ ports, absentPorts }) =>
        absentPorts?.has(port.port) ? [] : (ports[i] ?? []),
      );
      // Otherwise a variant's endpoints would receive its clients' traffic to unrelated addresses.
      const isSafe = declaring.every(({ takesAll, isOriginalDst }) => takesAll ?? isOriginalDst);
      return isSafe && declaring.some(({ takesAll }) => takesAll)
        ? { ...port, takesAll: true }
        : port;
    }),
    others,
  };
}

/** Merges `entries`, which are of one namespace, with that namespace's part of the catalog. */
function buildVariant(
  service: CatalogService,
  declared: Declarations,
  entries: readonly Entry[],
  deps: ServicesDeps,
): ServiceSource {
  const { host, owner } = declared;
  const [first] = entries;
  const namespace = first?.namespace ?? service.namespace;
  const isEntry = first !== undefined && namespace !== owner;
  const listed = listedEndpoints(deps.catalog.endpoints.get(service.host) ?? [], declared, entries);
  const byPort = entriesByPort(entries, deps.problems);
  const isReachable = first !== undefined && !entries.some(({ isFailClosed }) => isFailClosed);
  const own = (isReachable ? entries : []).flatMap((entry) =>
    entryEndpoints(entry, host, { ...deps, listed }).map((endpoint) => ({
      ...endpoint,
      ports: endpoint.ports.filter(({ port, isUdp }) =>
        byPort.get(portKey(port, isUdp))?.includes(entry),
      ),
    })),
  );
  const drained = new Set(service.drainedAddresses);
  const withDrain = (endpoint: EndpointSource) =>
    !endpoint.hasAgent && drained.has(endpoint.address) ? asDrained(endpoint) : endpoint;
  const ports = service.ports.map(readPort).flatMap((port) => {
    const isUdp = port.protocol === "udp";
    // Agents receive datagrams only through virtual IPs.
    if (isUdp && service.vip4 === "" && owner === undefined && isEntry) return [];
    const serving = byPort.get(portKey(port.port, isUdp)) ?? [];
    return withEntrySettings(port, host, serving, isReachable && listed.length === 0);
  });
  const absent = (isEntry ? declared.entries : [])
    .flatMap(({ spec }) => spec.ports.map(({ number }) => number))
    .filter((port) => !byPort.has(portKey(port)) && !byPort.has(portKey(port, true)));
  return {
    host,
    name: service.name,
    namespace,
    isDiscovered: service.isDiscovered,
    isForeign: service.isForeign,
    isHeadless: service.isHeadless,
    undeclaredPorts: undeclaredPortsOf(service, host, isReachable),
    vip4: service.vip4 || undefined,
    vip6: service.vip6 ? canonicalAddress(service.vip6) : undefined,
    addresses: [...(service.clusterIps ?? []), ...entries.flatMap(entryAddresses)],
    blocks: entries.flatMap(
      ({ spec }) => spec.addresses?.filter((text) => !isOneAddress(text)) ?? [],
    ),
    isExternal: isEntry && first.spec.location !== "MESH_INTERNAL",
    exportTo: isEntry ? first.spec.exportTo : undefined,
    ports,
    ...(absent.length === 0 ? {} : { absentPorts: new Set(absent) }),
    endpoints: [...listed.map(withDiscoveredLookup), ...own.map(withDrain)],
  };
}

/** `serving` are the entries that declare the port. */
function withEntrySettings(
  port: PortSource,
  host: string,
  serving: readonly Entry[],
  mayPassThrough: boolean,
): PortSource {
  const [first] = serving;
  if (first === undefined) return port;
  const isOpaque = port.protocol === "tcp" && !port.isTls;
  const certificateNames = serving.flatMap(({ spec }) => spec.subjectAltNames ?? []);
  return {
    ...port,
    ...(isOpaque && serving.some((entry) => isWithoutAddress(host, entry)) && { takesAll: true }),
    ...(mayPassThrough && resolutionOf(first) === "NONE" && { isOriginalDst: true }),
    ...(certificateNames.length > 0 && { certificateNames }),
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

/** The catalog lists the owner's Workloads, and those that any ServiceEntry for the host selects. */
function listedEndpoints(
  all: readonly CatalogEndpoint[],
  { owner, entries: declared }: Declarations,
  entries: readonly Entry[],
): readonly CatalogEndpoint[] {
  const isOwners = (entries[0]?.namespace ?? owner) === owner;
  if (entries.length === declared.length && (isOwners || owner === undefined)) return all;
  return all.filter((endpoint) =>
    isOwners ? endpoint.namespace === owner : entries.some((entry) => isListedBy(entry, endpoint)),
  );
}

const isListedBy = ({ namespace, spec }: Entry, endpoint: CatalogEndpoint): boolean =>
  spec.workloadSelector !== undefined &&
  endpoint.namespace === namespace &&
  labelsMatch(spec.workloadSelector.labels, endpoint.labels) &&
  endpoint.ports.every(({ port }, i) => port === spec.ports[i]?.number);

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

/** Each list has the oldest entry first. */
function entriesByHost(entries: readonly Entry[]): Map<string, Entry[]> {
  const byHost = new Map<string, Entry[]>();
  for (const entry of entries)
    for (const host of new Set(entry.spec.hosts.map(canonicalHost))) {
      addTo(byHost, host, entry);
    }
  return byHost;
}

function warnAboutShadowed(declared: Declarations, problems: ProblemList): void {
  for (const entry of declared.entries) {
    const reason = shadowedReason(declared, entry);
    if (reason === undefined) continue;
    const at = entry.spec.hosts.findIndex((written) => canonicalHost(written) === declared.host);
    problems.warn(entry.title, `spec.hosts[${at}]`, reason);
  }
}

/**
 * Adds the services that resources declare but the catalog does not have yet. Rules can refer to
 * them, but they have no virtual IPs.
 */
export function withUndeclared(
  known: readonly CatalogService[],
  sources: Sources,
): CatalogService[] {
  const hosts = new Set(known.map((s) => canonicalHost(s.host)));
  const added = new Map<string, CatalogService>();
  const add = (
    service: Pick<CatalogService, "host" | "name" | "namespace">,
    ports: readonly DeclaredPort[],
  ) => {
    const before = added.get(service.host)?.ports ?? [];
    const keys = new Set(before.map((port) => portKey(port.port, isUdpPort(port))));
    const more = ports
      .filter((port) => !keys.has(portKey(port.port, isUdpPort(port))))
      .map(({ port, name = "", protocol = "" }) => ({ port, name, protocol }));
    added.set(service.host, { ...service, vip4: "", vip6: "", ports: [...before, ...more] });
  };
  for (const { namespace, spec } of sources.ServiceEntry)
    for (const host of spec.hosts.map(canonicalHost))
      if (!hosts.has(host))
        add(
          { host, name: host, namespace },
          spec.ports.map((port) => ({ ...port, port: port.number })),
        );
  for (const { namespace, spec } of sources.Workload)
    for (const { name, ports } of spec.services ?? []) {
      const host = meshHost(name, namespace);
      if (!hosts.has(host)) add({ host, name, namespace }, ports);
    }
  return [...known, ...added.values()];
}

interface DeclaredPort {
  readonly port: number;
  readonly name?: string | undefined;
  readonly protocol?: string | undefined;
}

const entryAddresses = ({ spec }: Entry): string[] =>
  (spec.addresses ?? []).flatMap((text) =>
    isOneAddress(text) ? (canonicalAddress(text.replace(/\/.*$/, "")) ?? []) : [],
  );

export function entryEndpoints(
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
  const check = checkOf(entry, known.sources);
  return all.flatMap((endpoint) =>
    withLookup(withCheck(endpoint, check), lookup, entry, known.problems),
  );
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
      if (!labelsMatch(wanted, endpoint.labels) || hasServiceReadiness(endpoint)) continue;
      const ports = spec.ports.map((p) => endpointPort(p));
      const key = `${endpoint.workload} ${endpoint.host} ${endpoint.address}`;
      if (!(endpoint.isUnready && found.has(key))) found.set(key, { ...endpoint, ports });
    }
  return [...found.values()];
}
