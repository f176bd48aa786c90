// Services and their endpoints as the rest of the compiler sees them: the catalog's, and what ServiceEntries add.

import type { ServiceEntrySpec } from "../../../api/networking/service-entry.ts";
import { isOneAddress, isUnixSocket } from "../../../api/schema/policy-values.ts";
import { isUdpPort } from "../../../api/schema/port-protocol.ts";
import { SYSTEM_NAMESPACE } from "../../../api/schema/spiffe.ts";
import type {
  CatalogEndpoint,
  CatalogService,
  EndpointPort,
} from "../../../api/session/session.ts";
import type { Protocol } from "../../local-workload.ts";
import { canonicalAddress } from "../../match/address-block.ts";
import { isExportedTo, namespaceOf } from "../../match/exported.ts";
import { meshHost } from "../../match/hosts.ts";
import { labelsMatch } from "../../match/labels.ts";
import { topologyLabels } from "../../match/locality.ts";
import { portProtocol } from "../inputs/port-protocol.ts";
import type { ProblemList, Rule } from "../inputs/rule.ts";
import type { Sources } from "../inputs/sources.ts";

export interface ServiceSource {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  readonly isFound: true | undefined;
  readonly isForeign?: true | undefined;
  readonly vip4: string | undefined;
  readonly vip6: string | undefined;
  readonly addresses: readonly string[];
  readonly blocks: readonly string[];
  readonly isExternal: boolean;
  /** What certificates of its servers are for, unless a DestinationRule says so. Undefined: for its host. */
  readonly certificateNames: readonly string[] | undefined;
  readonly exportTo: readonly string[] | undefined;
  /** A ServiceEntry of resolution NONE, and nothing else: it is wherever its client was going. */
  readonly isOriginalDst: boolean;
  readonly ports: readonly PortSource[];
  readonly endpoints: readonly EndpointSource[];
  /** For clients of namespaces that see another ServiceEntry for the host. Absent: all see this one, or none. */
  readonly others?: ReadonlyMap<string, ServiceSource>;
  /** Index of the wildcard's service that this name is below (wildcard-hosts.ts). Absent: it has a declaration of its own. */
  readonly within?: number;
}

/** `lookup`: the address is a host name. */
export type EndpointSource = CatalogEndpoint & { readonly lookup?: Lookup };
/** All addresses of the name, or the first alone. */
export type Lookup = "all" | "first";

export interface PortSource {
  readonly port: number;
  readonly name: string;
  readonly protocol: Protocol;
  readonly speaks?: "http2";
  readonly takesGrpcWeb?: true;
  readonly isTls?: true;
  /** See ServicePort. */
  readonly takesAll?: true;
}

type Entry = Rule<ServiceEntrySpec>;
type Catalog = {
  readonly services: readonly CatalogService[];
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
};

/** What a service is to clients that see another ServiceEntry for its host than most do. `client`: as in exported.ts. */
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
    /** No other ServiceEntry is for the host. */
    readonly isAlone: boolean;
  },
): ServiceSource {
  const host = canonicalHost(service.host);
  const all = known.catalog.endpoints.get(service.host) ?? [];
  const isOwn =
    known.isAlone || entry === undefined || host === meshHost(service.name, service.namespace);
  const listed = isOwn ? all : all.filter((one) => picks(entry, one));
  const own = entry === undefined ? [] : entryEndpoints(entry, host, { ...known, listed });
  return {
    host,
    name: service.name,
    namespace: ownerOf(service, host, entry),
    isFound: service.isFound,
    isForeign: service.isForeign,
    vip4: service.vip4 || undefined,
    vip6: service.vip6 ? canonicalAddress(service.vip6) : undefined,
    addresses: entry === undefined ? [] : entryAddresses(entry),
    blocks: entry?.spec.addresses?.filter((text) => !isOneAddress(text)) ?? [],
    isExternal: entry !== undefined && entry.spec.location !== "MESH_INTERNAL",
    certificateNames: entry?.spec.subjectAltNames,
    exportTo: entry?.spec.exportTo,
    isOriginalDst:
      entry !== undefined && (entry.spec.resolution ?? "NONE") === "NONE" && listed.length === 0,
    ports: service.ports.flatMap((port) => {
      const read = readPort(port);
      // Agents get datagrams by virtual addresses alone.
      if (read.protocol === "udp" && service.vip4 === "" && entry !== undefined) return [];
      const isFree = entry !== undefined && isWithoutAddress(service.host, entry);
      return isFree && read.protocol === "tcp" && !read.isTls ? { ...read, takesAll: true } : read;
    }),
    endpoints: [...listed, ...own],
  };
}

/** The server lists workloads that any ServiceEntry of the host picks. */
const picks = ({ namespace, spec: { workloadSelector } }: Entry, one: CatalogEndpoint): boolean =>
  workloadSelector?.labels !== undefined &&
  one.namespace === namespace &&
  labelsMatch(workloadSelector.labels, one.labels);

/** The namespace of who declares it. The catalog names one for each host, and a ServiceEntry holds only where it is seen. */
const ownerOf = ({ name, namespace }: CatalogService, host: string, entry?: Entry): string =>
  host === meshHost(name, namespace) ? namespace : (entry?.namespace ?? namespace);

/** Nothing but the port that is dialled tells what is meant. */
const isWithoutAddress = (host: string, { spec }: Entry): boolean =>
  (spec.addresses ?? []).length === 0 &&
  (host.startsWith("*") || (spec.resolution ?? "NONE") === "NONE");

const readPort = ({ port, name, protocol }: CatalogService["ports"][number]): PortSource => ({
  port,
  name,
  ...portProtocol(protocol, name, port),
});

const canonicalHost = (written: string): string => written.toLowerCase().replace(/\.$/, "");

/** In the order that decides between equals. */
function entriesByHost(entries: readonly Entry[]): Map<string, Entry[]> {
  const byHost = new Map<string, Entry[]>();
  for (const entry of entries)
    for (const host of new Set(entry.spec.hosts.map(canonicalHost))) {
      const known = byHost.get(host);
      if (known === undefined) byHost.set(host, [entry]);
      else known.push(entry);
    }
  return byHost;
}

/** One for its own namespace alone goes before all others there, as in Istio. */
function entryVisibleTo(entries: readonly Entry[], viewer: string): Entry | undefined {
  const seen = entries.filter(({ namespace, spec }) =>
    isExportedTo(viewer, namespace, spec.exportTo),
  );
  return seen.find((entry) => isPrivate(entry)) ?? seen[0];
}

const isPrivate = ({ namespace, spec: { exportTo = [] } }: Entry): boolean =>
  exportTo.length > 0 && exportTo.every((to) => to === "." || to === namespace);

/** Clients see another one in its place. */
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

/** Services that resources describe and the catalog does not have (yet): known to rules, without virtual addresses. */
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
    /** Endpoints of the service that the server knows. */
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
  // Without any the service's own name is what is looked up, as in Istio; but nobody could look up a wildcard.
  const isByHost = wanted === undefined && own.length === 0 && !host.startsWith("*");
  const all =
    isByHost && lookup !== undefined
      ? [entryEndpoint(spec, namespace, { address: host })]
      : [...own, ...selected];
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

/** A name is looked up, or it leads nowhere. */
function withLookup(
  endpoint: CatalogEndpoint,
  lookup: Lookup | undefined,
  { title }: Entry,
  problems: ProblemList,
): EndpointSource[] {
  if (canonicalAddress(endpoint.address) !== undefined || isUnixSocket(endpoint.address))
    return [endpoint];
  const address = canonicalHost(endpoint.address);
  const leaveOut = (why: string): [] => {
    problems.warn(title, "spec", `leaves out endpoint ${address}: ${why}`);
    return [];
  };
  if (lookup === undefined)
    return leaveOut("it is a host name, and only resolution DNS looks names up");
  if (address.endsWith(".mesh"))
    return leaveOut("it is a name of the mesh, which no resolver of a host knows");
  return [{ ...endpoint, address, lookup }];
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
  // Not plain indexing: a port may be called `constructor`.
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

/** Workloads of ours that a ServiceEntry picks: found by where they run already, dialled at the entry's ports. */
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
      found.set(`${endpoint.workload} ${endpoint.host} ${endpoint.address}`, {
        ...endpoint,
        ports,
      });
    }
  return [...found.values()];
}
