// Computes services and endpoints from resources, hosts and discovered services. Pure. A Workload
// becomes a ready endpoint on a host only if the host's grant includes its service account. So neither
// a host nor a Workload alone can attract a service's calls.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { failureTimeMs, probeNameOf } from "#agent/api/ironmesh/workload-probes.ts";
import { NETWORK, networksOfHosts } from "#agent/api/networks.ts";
import { readServiceEntry, readWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { trustDomainStatusOf } from "#agent/api/schema/document.ts";
import { isSameProtocol, isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { importedHost } from "#agent/api/security/federation.ts";
import {
  type CatalogEndpoint,
  type CatalogService,
  UNIT_BYTES_MAX,
} from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { runAtOnce, type Steps } from "#agent/io/slices.ts";
import { type WorkloadPort, withAddressOwners } from "./address-owners.ts";
import type { CatalogHost, CatalogInput, CatalogView } from "./catalog.ts";
import { addDiscovered, hostOfDiscovered, type RowResolver } from "./discovered.ts";
import type { Draft, Gathered } from "./draft.ts";
import { canonicalHost, serviceHostOf } from "./draft.ts";
import { Drains } from "./drained.ts";
import { findEncryptedPorts } from "./encrypted-ports.ts";
import { allocateVirtualIps, VIRTUAL_ADDRESSES_MAX, vip4Of, vip6Of } from "./virtual-addresses.ts";

/**
 * Computes the catalog. An error names the conflicting resources, and rejects the change that
 * produced this input.
 */
export function buildCatalog(input: CatalogInput): Result<CatalogView, readonly Problem[]> {
  const built = runAtOnce(buildWithResolver(input));
  return built.ok ? ok(built.value.catalog) : built;
}

/** `resolve` stays valid while only the endpoints of discovered services change. */
export function* buildWithResolver(
  input: CatalogInput,
): Steps<
  Result<{ readonly catalog: CatalogView; readonly resolve: RowResolver }, readonly Problem[]>
> {
  const gathered = yield* gather(input);
  if (gathered.errors.length > 0) return err(gathered.errors);
  // Discovered services come last: they only add to the declared ones.
  const endpointsOfRow = addDiscovered(gathered, input);
  const { drafts, warnings } = gathered;
  const addressed = [...drafts.values()].filter((one) => !one.isNameOnly && !one.isHeadless);
  const hosts = addressed.map(({ host }) => host);
  const allocation = allocateVirtualIps(
    input.reservations,
    hosts,
    input.nowMs,
    (host) => drafts.get(host)?.source,
    findEncryptedPorts(input.resources, drafts),
  );
  if (!allocation.ok) {
    const reason = `no virtual address is free for another service: at most ${VIRTUAL_ADDRESSES_MAX}, and a removed service keeps its own for a day`;
    return err([{ path: "", reason, severity: "error" }]);
  }
  const { indexOf, changed, released } = allocation.value;
  const sorted = [...drafts.values()].sort((a, b) => (a.host < b.host ? -1 : 1));
  const former = formerOwners(input.hosts);
  const drains = new Drains(input.hosts);
  const services = sorted.map((draft) => serviceOf(draft, indexOf.get(draft.host)));
  const asUnit = (host: string, all: readonly CatalogEndpoint[], found: Problem[]) =>
    truncateToUnit(host, inNetworks(moveToEnd(former, drains.mark(all)), gathered.networks), found);
  const resolved = new WeakMap<object, readonly CatalogEndpoint[]>();
  const resolve: RowResolver = (row, found) => {
    return resolved.getOrInsertComputed(row, () =>
      asUnit(hostOfDiscovered(row), endpointsOfRow(row, found), found),
    );
  };
  const endpoints = new Map<string, readonly CatalogEndpoint[]>();
  const shards = new Map<string, (readonly CatalogEndpoint[])[]>();
  for (const { host, rows, endpoints: declared } of sorted) {
    const lists = rows?.map((row) => resolve(row, warnings));
    endpoints.set(host, lists?.flat() ?? asUnit(host, declared, warnings));
    if (lists !== undefined && lists.length > 1) shards.set(host, lists);
    yield;
  }
  const catalog = {
    services: drains.markEntries(services, input.resources),
    endpoints,
    shards,
    reservationsChanged: changed,
    ...(released.length > 0 && { released }),
    warnings,
  };
  return ok({ catalog, resolve });
}

/** Hosts whose first address is also that of a host that joined later. Scaling groups reuse the addresses of dead hosts. */
function formerOwners(hosts: readonly CatalogHost[]): ReadonlySet<string> {
  const newest = new Map<string | undefined, number>();
  for (const { addresses, joinedAtMs = 0 } of hosts)
    newest.set(addresses[0], Math.max(joinedAtMs, newest.get(addresses[0]) ?? 0));
  const former = hosts.filter(
    ({ addresses, joinedAtMs = 0 }) => joinedAtMs < (newest.get(addresses[0]) ?? 0),
  );
  return new Set(former.map(({ name }) => name));
}

/**
 * Moves these hosts' endpoints to the end, followed by the unready ones. Of two endpoints at one
 * address and port, agents use the first, with its host's health.
 */
function moveToEnd(
  hosts: ReadonlySet<string>,
  endpoints: readonly CatalogEndpoint[],
): readonly CatalogEndpoint[] {
  const rankOf = ({ host, isUnready }: CatalogEndpoint): number =>
    (isUnready ? 2 : 0) + Number(hosts.has(host));
  return endpoints.some((endpoint) => rankOf(endpoint) > 0)
    ? endpoints.toSorted((a, b) => rankOf(a) - rankOf(b))
    : endpoints;
}

/** Leaves room for the service's host and the unit's own fields. */
const ENDPOINTS_BYTES_MAX = UNIT_BYTES_MAX - 1_024;

const sizes = new WeakMap<CatalogEndpoint, number>();

function bytesOf(endpoint: CatalogEndpoint): number {
  return sizes.getOrInsertComputed(endpoint, () => Buffer.byteLength(JSON.stringify(endpoint)));
}

/**
 * Truncates the endpoints to fit one config unit. Every agent would reject a larger unit, and with
 * it all later versions.
 */
function truncateToUnit(
  host: string,
  endpoints: readonly CatalogEndpoint[],
  warnings: Problem[],
): readonly CatalogEndpoint[] {
  let bytes = 0;
  const count = endpoints.findIndex((endpoint) => {
    bytes += bytesOf(endpoint) + 1;
    return bytes > ENDPOINTS_BYTES_MAX;
  });
  if (count < 0) return endpoints;
  const { workload, namespace } = endpoints[count] as CatalogEndpoint;
  warnings.push({
    ...(workload === "" ? {} : { document: `Workload ${namespace}/${workload}` }),
    path: "",
    reason: `only ${count} of the ${endpoints.length} endpoints of ${host} fit into 1 MiB: give them fewer labels, or split the service`,
    severity: "warning",
  });
  return endpoints.slice(0, count);
}

/**
 * Labels all endpoints of a host with the host's network, whichever of its Workloads declares it.
 */
const inNetworks = (
  endpoints: readonly CatalogEndpoint[],
  networks: ReadonlyMap<string, string>,
): readonly CatalogEndpoint[] =>
  networks.size === 0
    ? endpoints
    : endpoints.map((endpoint) => {
        const network = networks.get(endpoint.host);
        if (network === undefined) return endpoint;
        return { ...endpoint, labels: { ...endpoint.labels, [NETWORK]: network } };
      });

const serviceOf = (draft: Draft, index: number | undefined): CatalogService => ({
  host: draft.host,
  name: draft.name,
  namespace: draft.namespace,
  vip4: index === undefined ? "" : vip4Of(index),
  vip6: index === undefined ? "" : vip6Of(index),
  ...(draft.isDiscovered === undefined ? {} : { isDiscovered: draft.isDiscovered }),
  ...(draft.isForeign === undefined ? {} : { isForeign: draft.isForeign }),
  ...(draft.isHeadless === undefined ? {} : { isHeadless: draft.isHeadless }),
  ...(draft.clusterIps === undefined ? {} : { clusterIps: draft.clusterIps }),
  ports: [...draft.ports.values()]
    .sort((a, b) => a.port - b.port || Number(isUdpPort(a)) - Number(isUdpPort(b)))
    .map(({ port, name, protocol }) => ({ port, name, protocol })),
});

function* gather(input: CatalogInput): Steps<Gathered> {
  // Workloads come first, so that their port protocol takes precedence over a ServiceEntry's.
  const workloads = input.resources.filter(({ kind }) => kind === "Workload");
  const networks = networksOfHosts(workloads);
  const { unready = new Set<string>() } = input;
  const gathered: Gathered = { drafts: new Map(), errors: [], warnings: [], networks, unready };
  const hosts = withAddressOwners(input.hosts, declaredPorts(workloads), gathered.warnings);
  for (const document of workloads) yield addWorkload(gathered, document, hosts);
  if ([...gathered.drafts.values()].some(({ isHeadless }) => isHeadless))
    for (const document of workloads) warnAboutMixedHeadless(gathered, document);
  for (const document of input.resources) {
    if (document.kind === "TrustDomain") addImports(gathered, document);
    if (document.kind !== "ServiceEntry") continue;
    addServiceEntry(gathered, document);
    addSelected(gathered, document, workloads, hosts);
  }
  return gathered;
}

/** Returns a lookup of the ports on a host. Few meshes share an address, so the index is lazy. */
function declaredPorts(workloads: readonly ResourceDocument[]) {
  const byHost = new Map<string, ResourceDocument[]>();
  return (host: CatalogHost): readonly WorkloadPort[] => {
    if (byHost.size === 0)
      for (const document of workloads)
        for (const name of readWorkload(document).hosts) addTo(byHost, name, document);
    return (byHost.get(host.name) ?? []).flatMap((document) => {
      const [{ namespace }, spec] = [document.metadata, readWorkload(document)];
      const account = `${namespace}/${spec.serviceAccount}`;
      if (noEndpointReason(host, host.name, account) !== undefined) return [];
      return (spec.services ?? []).flatMap(({ name, ports }) =>
        ports.map((port) => ({
          port: port.targetPort ?? port.port,
          isUdp: isUdpPort(port),
          service: serviceHostOf(name, namespace),
          account,
          document: titleOf(document),
        })),
      );
    });
  };
}

/** A Workload's cached part of the catalog, with all inputs other than the document. */
interface Placement {
  readonly hosts: readonly (CatalogHost | undefined)[];
  readonly isUnready: boolean;
  readonly warnings: readonly Problem[];
  /** One list for each of the Workload's services. */
  readonly endpoints: readonly (readonly CatalogEndpoint[])[];
}

/** Documents and hosts are immutable, so a change recomputes only the Workloads that it touches. */
const placements = new WeakMap<ResourceDocument, Placement>();

function addWorkload(
  gathered: Gathered,
  document: ResourceDocument,
  hosts: ReadonlyMap<string, CatalogHost>,
): void {
  const { namespace } = document.metadata;
  const { services = [] } = readWorkload(document);
  const { warnings, endpoints } = placementOf(gathered, document, hosts);
  gathered.warnings.push(...warnings);
  for (const [i, service] of services.entries()) {
    const draft = draftOf(
      gathered,
      serviceHostOf(service.name, namespace),
      service.name,
      namespace,
    );
    for (const port of service.ports) {
      addPort(gathered, draft, document, { ...port, number: port.port });
    }
    if (service.headless === true) draft.isHeadless = true;
    draft.endpoints.push(...(endpoints[i] ?? []));
  }
}

function warnAboutMixedHeadless({ drafts, warnings }: Gathered, document: ResourceDocument): void {
  for (const [i, { name, headless }] of (readWorkload(document).services ?? []).entries())
    if (
      headless !== true &&
      drafts.get(serviceHostOf(name, document.metadata.namespace))?.isHeadless
    )
      warnings.push({
        document: titleOf(document),
        path: `spec.services[${i}]`,
        reason:
          "has no virtual IP, because another Workload declares it `headless`: write the same in both",
        severity: "warning",
      });
}

function placementOf(
  gathered: Gathered,
  document: ResourceDocument,
  hosts: ReadonlyMap<string, CatalogHost>,
): Placement {
  const { namespace, name: own } = document.metadata;
  const spec = readWorkload(document);
  const isUnready = gathered.unready.size > 0 && gathered.unready.has(`${namespace}/${own}`);
  const known = placements.get(document);
  if (
    known?.isUnready === isUnready &&
    spec.hosts.every((name, i) => hosts.get(name) === known.hosts[i])
  )
    return known;
  const warnings: Problem[] = [];
  const refused = new Set(
    spec.hosts.filter((name, i) => {
      const reason = noEndpointReason(hosts.get(name), name, `${namespace}/${spec.serviceAccount}`);
      if (reason === undefined) return false;
      const path = `spec.hosts[${i}]`;
      warnings.push({ document: titleOf(document), path, reason, severity: "warning" });
      return true;
    }),
  );
  // The members of a headless service must find each other before any of them is ready.
  const endpoints = (spec.services ?? []).map((service) =>
    endpointsOn(
      document,
      spec.hosts,
      hosts,
      service.ports.map((port) => ({ ...port, number: port.port })),
      (host) => {
        // A call to the host's address then still needs mTLS, and fails instead of leaving as plaintext.
        if (refused.has(host?.name ?? "")) return { isUnready: true };
        return service.headless ? {} : readinessOf(document, spec, host, gathered, service);
      },
    ),
  );
  const placement = {
    hosts: spec.hosts.map((name) => hosts.get(name)),
    isUnready,
    warnings,
    endpoints,
  };
  placements.set(document, placement);
  return placement;
}

type EndpointReadiness = Pick<
  CatalogEndpoint,
  "isUnready" | "isProbed" | "probedService" | "closeAfterDownMs"
>;

/** A Workload with a probe is ready if its host's record says so, and a task if its platform does. */
function readinessOf(
  { metadata: { namespace, name } }: ResourceDocument,
  spec: WorkloadSpec,
  host: CatalogHost | undefined,
  { unready }: Gathered,
  service?: NonNullable<WorkloadSpec["services"]>[number],
): EndpointReadiness {
  if (unready.has(`${namespace}/${name}`)) return { isUnready: true };
  const probe = service?.probe ?? spec.probe;
  if (probe === undefined) return {};
  const probedService = service?.probe && service.name;
  const isReady = host?.ready?.includes(probeNameOf(`${namespace}/${name}`, probedService));
  return {
    isProbed: true,
    ...(!isReady && { isUnready: true }),
    ...(probedService !== undefined && { probedService }),
    ...(service?.closeConnectionsWhenUnready && { closeAfterDownMs: failureTimeMs(probe) }),
  };
}

interface ListenedPort {
  readonly number: number;
  readonly targetPort?: number | undefined;
  readonly protocol?: string | undefined;
}

function endpointsOn(
  document: ResourceDocument,
  names: readonly string[],
  hosts: ReadonlyMap<string, CatalogHost>,
  ports: readonly ListenedPort[],
  readinessOn: (host: CatalogHost | undefined) => EndpointReadiness,
): CatalogEndpoint[] {
  const { namespace, name: workload, labels = {} } = document.metadata;
  const { serviceAccount, weight = 1 } = readWorkload(document);
  return names.flatMap((name) => {
    const host = hosts.get(name);
    const [address, ...otherAddresses] = host?.addresses ?? [];
    if (address === undefined) return [];
    return {
      address,
      host: name,
      workload,
      namespace,
      serviceAccount,
      labels,
      weight,
      ports: ports.map((port) => ({
        port: port.number,
        targetPort: port.targetPort ?? port.number,
        ...(isUdpPort(port) ? { isUdp: true as const } : {}),
      })),
      hasAgent: true,
      ...readinessOn(host),
      ...(otherAddresses.length === 0 ? {} : { otherAddresses }),
      ...portConflictsOf(host, ports),
    };
  });
}

/**
 * Adds endpoints for the Workloads that a ServiceEntry selects, if they set `ports` or back no service
 * with the workload's own readiness. Agents find the other Workloads through their existing endpoints.
 */
function addSelected(
  gathered: Gathered,
  entry: ResourceDocument,
  workloads: readonly ResourceDocument[],
  hosts: ReadonlyMap<string, CatalogHost>,
): void {
  const { hosts: names, workloadSelector, ports, resolution = "NONE" } = readServiceEntry(entry);
  if (workloadSelector === undefined || ["NONE", "DYNAMIC_DNS"].includes(resolution)) return;
  for (const document of workloads) {
    const { metadata } = document;
    const spec = readWorkload(document);
    const isDiscovered =
      spec.ports === undefined &&
      spec.services?.some((one) => !one.probe && !one.closeConnectionsWhenUnready);
    const isPicked =
      metadata.namespace === entry.metadata.namespace &&
      Object.entries(workloadSelector.labels).every(
        ([name, value]) => metadata.labels?.[name] === value,
      );
    if (isDiscovered || !isPicked) continue;
    const account = `${metadata.namespace}/${spec.serviceAccount}`;
    const own = new Map(Object.entries(spec.ports ?? {}));
    const listened = ports.map((port) => ({
      ...port,
      targetPort: own.get(port.name) ?? port.targetPort,
    }));
    const endpoints = endpointsOn(document, spec.hosts, hosts, listened, (host) =>
      host?.serviceAccounts.includes(account)
        ? readinessOf(document, spec, host, gathered)
        : { isUnready: true },
    );
    for (const written of names)
      gathered.drafts.get(canonicalHost(written))?.endpoints.push(...endpoints);
  }
}

function portConflictsOf(
  host: CatalogHost | undefined,
  ports: readonly ListenedPort[],
): Pick<CatalogEndpoint, "portConflicts"> {
  const targets = new Set(ports.map(({ number, targetPort = number }) => targetPort));
  const taken =
    host?.portConflicts?.filter((conflict) => targets.has(parseListenAddress(conflict).port)) ?? [];
  return taken.length === 0 ? {} : { portConflicts: taken };
}

/** The reason why a workload has no endpoint on a host. Undefined: it can have one. */
function noEndpointReason(
  host: CatalogHost | undefined,
  name: string,
  account: string,
): string | undefined {
  if (host === undefined) {
    return `names host ${name}, which has not joined: run \`meshctl host token create --host ${name} --service-account ${account}\` and join it`;
  }
  if (!host.serviceAccounts.includes(account)) {
    return `names host ${name}, which is not granted ${account}, so it gets no calls there, and its ports are closed: run \`meshctl host grant add ${name} ${account}\``;
  }
  if (host.addresses.length === 0) {
    return `names host ${name}, whose address is not known yet: start its agent, or state the address in its token`;
  }
  return undefined;
}

function addServiceEntry(gathered: Gathered, document: ResourceDocument): void {
  const spec = readServiceEntry(document);
  for (const written of spec.hosts) {
    const host = canonicalHost(written);
    const isNew = !gathered.drafts.has(host);
    const draft = draftOf(gathered, host, host, document.metadata.namespace);
    const isNameOnly = host.startsWith("*") || (spec.resolution ?? "NONE") === "NONE";
    // It gets a virtual IP if any other declaration needs one.
    if (isNew && isNameOnly) draft.isNameOnly = true;
    else if (!isNameOnly) delete draft.isNameOnly;
    for (const port of spec.ports) addPort(gathered, draft, document, port);
  }
}

/** Agents read their endpoints from the resource, so one that does not know the kind dials none. */
function addImports(gathered: Gathered, document: ResourceDocument): void {
  const { name: partner, namespace } = document.metadata;
  for (const service of trustDomainStatusOf(document)?.imported?.services ?? []) {
    const host = importedHost(service, partner);
    const draft = draftOf(gathered, host, host, namespace);
    for (const port of service.ports)
      addPort(gathered, draft, document, { ...port, number: port.port });
  }
}

function draftOf({ drafts }: Gathered, host: string, name: string, namespace: string): Draft {
  return drafts.getOrInsertComputed(host, () => ({
    host,
    name,
    namespace,
    ports: new Map(),
    endpoints: [],
  }));
}

interface DeclaredPort {
  readonly number: number;
  readonly name?: string | undefined;
  readonly protocol?: string | undefined;
}

/**
 * Several resources may declare the same service port, but only with the same protocol. Clients
 * could not know which one applies.
 */
function addPort(
  gathered: Gathered,
  draft: Draft,
  from: ResourceDocument,
  declared: DeclaredPort,
): void {
  const key = isUdpPort(declared) ? `${declared.number}/udp` : declared.number;
  const before = draft.ports.get(key);
  const name = declared.name ?? "";
  const protocol = declared.protocol ?? "";
  if (before === undefined) {
    draft.ports.set(key, { port: declared.number, name, protocol, from: titleOf(from) });
  } else if (!isSameProtocol(before.protocol, protocol)) {
    gathered.errors.push({
      document: titleOf(from),
      path: "spec",
      reason: `declares port ${declared.number} of ${draft.host} as ${protocol || "undetected"}, and ${before.from} as ${before.protocol || "undetected"}: write the same protocol in both`,
      severity: "error",
    });
  } else if (before.name === "" && name !== "") {
    before.name = name;
  }
}
