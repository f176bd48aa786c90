// The runtime index of a snapshot, for the data path's lookups per connection and per request.
// Every thread rebuilds it at every swap, so only the per-connection indexes are built eagerly. The
// rest are built on first use.

import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import {
  DYNAMIC_SERVICE,
  hostLabel,
  type MeshTargetName,
  parseServerName,
} from "#agent/api/session/mesh-wire.ts";
import { addTo } from "#agent/base/add-to.ts";
import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import type { PortRange } from "#agent/base/net/port-ranges.ts";
import { addressesOf, allEndpointsOf, type Endpoint } from "#agent/policy/clusters.ts";
import { defaultHttpRoute, defaultTcpRoute } from "#agent/policy/default-route.ts";
import { dynamicPortOf, type InboundPort } from "#agent/policy/local-workload.ts";
import { wireName } from "#agent/policy/match/hosts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { HttpRoute, TcpRoute } from "#agent/policy/routing.ts";
import type {
  DynamicPeer,
  PassingService,
  PortView,
  Service,
  ServicePort,
  Snapshot,
} from "#agent/policy/snapshot.ts";
import { ContainerNetworks } from "./container-networks.ts";
import { portOf, type ServiceAt, ServiceNames, type ServiceScope } from "./service-names.ts";
import { labelOf, OpenedSnapshot, PART_KEYS } from "./snapshot-parts.ts";

/** A local workload's port. */
export interface InboundAt {
  /** Index into Snapshot.workloads. */
  readonly workload: number;
  readonly port: InboundPort;
  /**
   * Index into Snapshot.services of the called service. For plaintext, the first service that the
   * port backs.
   */
  readonly service: number | undefined;
  /** The called service's host, if the client's agent named it. */
  readonly namedService?: string | undefined;
  /** Set if the client named a replica on another host. It must have dialled one of these. */
  readonly floatingAddresses?: readonly string[] | undefined;
}

interface Client {
  readonly name?: string;
  readonly namespace: string;
  readonly labels: Labels;
}
const NO_WORKLOAD: Client = { namespace: SYSTEM_NAMESPACE, labels: {} };

type RoutesOf<R> = Map<ServicePort, readonly R[]>;

export class Tables {
  /**
   * Its lists grow when a lookup opens a part (snapshot-parts.ts). Every index that Tables returns
   * is valid in them.
   */
  readonly snapshot: Snapshot;
  /** Undefined: the snapshot has no parts. */
  readonly #opened: OpenedSnapshot | undefined;
  readonly #named: ServiceNames;
  readonly #serviceByAddress = new Map<string, number>();
  /**
   * Holds a list only for an address with several endpoints. Thousands of one-element lists would
   * cost more than everything else.
   */
  readonly #endpointsByAddress = new Map<string, number | number[]>();
  readonly #listenerPorts = new Set<number>();
  readonly #inboundByPort = new Map<number, InboundAt[]>();
  readonly #udpInboundByPort = new Map<number, InboundAt[]>();
  readonly #portConflicts: ReadonlySet<string>;
  #clusterByEndpoint: Int32Array | undefined;
  readonly #inboundByName = new Map<string, InboundAt | "unknown">();
  /** Maps this host's containers to workloads. */
  readonly containers: ContainerNetworks;
  /** The `dynamicPorts` of all local workloads. */
  readonly dynamicRanges: readonly PortRange[];
  /** By address. */
  readonly dynamicPeers: ReadonlyMap<string, readonly DynamicPeer[]>;
  /** Indexed by workload index + 1. Index 0 is for processes of no workload. */
  readonly #httpRoutes: RoutesOf<HttpRoute>[] = [];
  readonly #tcpRoutes: RoutesOf<TcpRoute>[] = [];
  readonly #tlsRoutes: RoutesOf<TcpRoute>[] = [];

  constructor(given: Snapshot) {
    this.#opened = given.parts && new OpenedSnapshot(given);
    const snapshot = this.#opened?.snapshot ?? given;
    this.snapshot = snapshot;
    this.#named = new ServiceNames(snapshot, (name) => this.openHost(name));
    this.#portConflicts = new Set(snapshot.host.portConflicts);
    this.#indexServices(0);
    this.#indexEndpoints(0);
    this.#indexWorkloads();
    this.containers = new ContainerNetworks(snapshot.workloads);
    this.dynamicRanges = snapshot.workloads.flatMap(({ dynamicPorts = [] }) => dynamicPorts);
    this.dynamicPeers = Map.groupBy(snapshot.dynamicPeers ?? [], ({ address }) => address);
  }

  /** Unpacks the services that may have this lower-case name into the snapshot's lists. */
  openHost(name: string): void {
    if (this.#opened !== undefined) this.#open(labelOf(name));
  }

  /** Unpacks the service of a cluster, given the cluster's name. */
  openCluster(name: string): void {
    this.openHost(name.slice(name.lastIndexOf("|") + 1).replace(/:.*/, ""));
  }

  #open(key: string): void {
    const { services, endpoints } = this.snapshot;
    const [service, endpoint] = [services.length, endpoints.length];
    if (this.#opened?.open(key) !== true) return;
    this.#indexServices(service);
    this.#indexEndpoints(endpoint);
    this.#clusterByEndpoint = undefined;
  }

  /** The endpoint that has this identity, at this address or behind a gateway of another network. */
  callerAt(identity: string, address: string): Endpoint | undefined {
    const { endpoints } = this.snapshot;
    const isCaller = ({ address: at, mesh }: Endpoint): boolean =>
      mesh?.identity === identity && (at === address || mesh.gateways !== undefined);
    if (this.#opened === undefined) return endpoints.find(isCaller);
    this.#open(PART_KEYS.caller(identity, address));
    this.#open(PART_KEYS.caller(identity));
    const found = [...endpoints.keys()].filter((at) => isCaller(endpoints[at] as Endpoint));
    return endpoints[this.#firstOf(found) ?? -1];
  }

  /**
   * Picks the endpoint that a full compile would list first, regardless of the order in which parts
   * were opened. A full compile lists the endpoints of whole services by host, then those that only
   * routes need.
   */
  #firstOf(endpoints: readonly number[]): number | undefined {
    if (endpoints.length < 2) return endpoints[0];
    const { services, clusters } = this.snapshot;
    const rankOf = (endpoint: number): string => {
      const at = this.clusterOfEndpoint(endpoint) ?? -1;
      const { host, within, ports = [] } = services[clusters[at]?.service ?? -1] ?? {};
      const pass = !ports.some(({ cluster }) => cluster === at) ? 2 : within === undefined ? 0 : 1;
      return pass === 1 ? "1" : `${pass}${host}`;
    };
    return endpoints.reduce((first, other) => (rankOf(other) < rankOf(first) ? other : first));
  }

  #serviceAt(address: string): number | undefined {
    if (this.#opened !== undefined) this.#open(PART_KEYS.address(address));
    return this.#serviceByAddress.get(address);
  }

  #endpointsAt(address: string, port: number): number | readonly number[] | undefined {
    if (this.#opened !== undefined) this.#open(PART_KEYS.endpoint(address, port));
    return this.#endpointsByAddress.get(address);
  }

  /** Looks up a virtual IP of either family, in canonical text form. */
  serviceAt(address: string, port: number): ServiceAt | undefined {
    const service = this.#serviceAt(address);
    return service === undefined ? undefined : portOf(this.snapshot, service, port, false);
  }

  /** Returns the service of a virtual IP, if traffic to this undeclared port passes through. */
  passingServiceAt(address: string, port: number): PassingService | undefined {
    if (!isVirtual(address)) return undefined;
    const service = this.snapshot.services[this.#serviceAt(address) ?? -1];
    if (service !== undefined) return service.undeclaredPorts === undefined ? undefined : service;
    const released = this.snapshot.released?.find(
      ({ vip4, vip6 }) => vip4 === address || vip6 === address,
    );
    if (released === undefined || released.encryptedPorts.includes(port)) return undefined;
    return { host: released.host, undeclaredPorts: "host", ports: [] };
  }

  /** Like serviceAt(), for UDP. */
  udpServiceAt(address: string, port: number): ServiceAt | undefined {
    const service = this.#serviceAt(address);
    return service === undefined ? undefined : portOf(this.snapshot, service, port, true);
  }

  /**
   * Returns the index into Snapshot.endpoints of an endpoint that was dialled by address. Loopback
   * and this host's addresses match the ports of local workloads.
   */
  endpointAt(address: string, port: number): number | undefined {
    return this.#endpointAt(address, port, false);
  }

  /** Like endpointAt(), for UDP. */
  udpEndpointAt(address: string, port: number): number | undefined {
    return this.#endpointAt(address, port, true);
  }

  #endpointAt(address: string, port: number, isUdp: boolean): number | undefined {
    if (this.#hasPortConflict(address, port, isUdp)) return undefined;
    const there = this.#endpointsAt(address, port);
    const found = there === undefined ? undefined : this.#withPort(there, port, isUdp);
    if (found !== undefined) return found;
    const isLocal = isLoopback(address) || this.snapshot.host.addresses.includes(address);
    return isLocal ? this.#localEndpointAt(port, isUdp) : undefined;
  }

  /**
   * Returns the index of the cluster whose limits apply to a direct dial of this endpoint. It is
   * the first that contains the endpoint, preferring whole services over subsets.
   */
  clusterOfEndpoint(endpoint: number): number | undefined {
    this.#clusterByEndpoint ??= this.#indexClusters();
    const cluster = this.#clusterByEndpoint[endpoint] ?? -1;
    return cluster < 0 ? undefined : cluster;
  }

  /** Returns all candidates of endpointAt(), because several services may share an address. */
  endpointsAt(address: string, port: number, isUdp = false): readonly number[] {
    const there = [this.#endpointsAt(address, port) ?? []].flat();
    return there.filter((index) => this.#withPort(index, port, isUdp) !== undefined);
  }

  /**
   * Returns the index of a workload's endpoint with this address, port and transport. It unpacks no
   * service for a plaintext endpoint, because thousands may share one load balancer.
   */
  meshEndpointAt({
    address,
    port,
    isUdp,
  }: Pick<Endpoint, "address" | "port" | "isUdp">): number | undefined {
    this.#open(PART_KEYS.meshEndpoint(address, port));
    const there = [this.#endpointsByAddress.get(address) ?? []].flat();
    return there.find(
      (at) =>
        this.snapshot.endpoints[at]?.mesh && this.#withPort(at, port, isUdp === true) !== undefined,
    );
  }

  /** See ServiceNames. */
  fallbackService(address: string, port: number, scope?: ServiceScope): ServiceAt | undefined {
    return this.#named.fallbackFor(address, port, scope);
  }
  serviceByHost(authority: string, port: number, scope?: ServiceScope): ServiceAt | undefined {
    return this.#named.byHost(authority, port, scope);
  }
  serviceByServerName(
    serverName: string,
    port: number,
    scope?: ServiceScope,
  ): ServiceAt | undefined {
    return this.#named.byServerName(serverName, port, scope);
  }
  /** A ServiceEntry for one name leaves its other ports and other clients to a wildcard that covers it. */
  wildcardAbove(
    service: PassingService | undefined,
    port: number,
    scope?: ServiceScope,
  ): ServiceAt | undefined {
    if (service?.undeclaredPorts !== "host") return undefined;
    const { host } = service;
    return this.serviceByHost(host, port, scope) ?? this.serviceByServerName(host, port, scope);
  }
  resolveName(name: string): Service | "not_ours" {
    return this.#named.resolve(name);
  }

  /**
   * Finds the declared app port for a plaintext connection. The dialled address distinguishes
   * workloads that share a port number, and excludes port conflicts.
   */
  inboundAt(address: string, port: number): InboundAt | undefined {
    if (this.#hasPortConflict(address, port, false)) return undefined;
    return atAddress(this.#inboundByPort.get(port), address);
  }

  /** A port in the `dynamicPorts` of the workload `NAMESPACE/NAME`, whichever program listens on it. */
  dynamicInbound(name: string, appPort: number): InboundAt | undefined {
    const { workloads, host } = this.snapshot;
    const workload = workloads.findIndex((one) => `${one.namespace}/${one.name}` === name);
    const found = workloads[workload];
    const port = found && dynamicPortOf(found, appPort, host.addresses[0]);
    return port && { workload, port, service: undefined };
  }

  /** Like inboundAt(), for UDP. */
  udpInboundAt(address: string, port: number): InboundAt | undefined {
    if (this.#hasPortConflict(address, port, true)) return undefined;
    return atAddress(this.#udpInboundByPort.get(port), address);
  }

  #hasPortConflict(address: string, port: number, isUdp: boolean): boolean {
    return (
      this.#portConflicts.size > 0 &&
      this.#portConflicts.has(formatListenAddress(address, port, isUdp))
    );
  }

  /**
   * Looks up an SNI on the mesh port. Returns undefined unless it names a declared port of a local
   * workload, or of a replica whose floating address may have moved here.
   */
  inboundByServerName(serverName: string): InboundAt | undefined {
    const known = this.#inboundByName.get(serverName);
    if (known !== undefined) return known === "unknown" ? undefined : known;
    const found = this.#findByServerName(serverName, false);
    // Only existing names are cached, so that unknown clients cannot fill the map.
    if (found !== undefined && !found.port.isDynamic) this.#inboundByName.set(serverName, found);
    return found;
  }

  /** Like inboundByServerName(), for UDP. Not cached, because it is called once per session. */
  udpInboundByServerName(serverName: string): InboundAt | undefined {
    return this.#findByServerName(serverName, true);
  }

  /**
   * True for the outbound listener port of a local workload. A direct connection to it is a loop or
   * an attempt to borrow an identity.
   */
  isListenerPort(port: number): boolean {
    return this.#listenerPorts.has(port);
  }

  /**
   * Returns the routes of a service port that can apply to this workload, in order. If none of a
   * VirtualService's routes applies, those of the next one do, or else the default route, as in Istio.
   */
  httpRoutesFor(workload: number | undefined, port: ServicePort): readonly HttpRoute[] {
    if (port.inNamespace === undefined && port.httpRoutes[0]?.matches.length === 0)
      return port.httpRoutes;
    const cache = cacheOf(this.#httpRoutes, workload);
    let routes = cache.get(port);
    if (routes === undefined) {
      const client = this.#client(workload);
      const view = viewFor(port, client);
      const applying = view.httpRoutes.filter((route) => canApply(route.matches, client));
      routes = applying.filter(({ fallback }) => fallback === applying[0]?.fallback);
      if (routes.length === 0 && port.protocol !== "tcp" && port.protocol !== "udp")
        routes = [defaultHttpRoute(view.cluster)];
      cache.set(port, routes);
    }
    return routes;
  }

  tcpRoutesFor(workload: number | undefined, port: ServicePort): readonly TcpRoute[] {
    if (port.inNamespace === undefined && port.tcpRoutes[0]?.matches.length === 0)
      return port.tcpRoutes;
    const cache = cacheOf(this.#tcpRoutes, workload);
    let routes = cache.get(port);
    if (routes === undefined) {
      const client = this.#client(workload);
      const view = viewFor(port, client);
      routes = view.tcpRoutes.filter((route) => canApply(route.matches, client));
      if (routes.length === 0) routes = [defaultTcpRoute(view.cluster)];
      cache.set(port, routes);
    }
    return routes;
  }

  /** Returns the SNI routes of a TLS port. Empty: routing does not depend on the ClientHello. */
  tlsRoutesFor(workload: number | undefined, port: ServicePort): readonly TcpRoute[] {
    if (port.tlsRoutes === undefined && port.inNamespace === undefined) return NO_ROUTES;
    const cache = cacheOf(this.#tlsRoutes, workload);
    let routes = cache.get(port);
    if (routes === undefined) {
      const client = this.#client(workload);
      const { tlsRoutes = NO_ROUTES } = viewFor(port, client);
      routes = tlsRoutes.filter((route) => canApply(route.matches, client));
      cache.set(port, routes);
    }
    return routes;
  }

  /** Returns the index of the whole service's cluster at this port, as this workload sees it. */
  clusterFor(workload: number | undefined, port: ServicePort): number {
    return port.inNamespace === undefined
      ? port.cluster
      : viewFor(port, this.#client(workload)).cluster;
  }

  #client(workload: number | undefined): Client {
    return (workload === undefined ? undefined : this.snapshot.workloads[workload]) ?? NO_WORKLOAD;
  }

  #localEndpointAt(port: number, isUdp: boolean): number | undefined {
    if (!(isUdp ? this.#udpInboundByPort : this.#inboundByPort).has(port)) return undefined;
    for (const address of this.snapshot.host.addresses) {
      const found = this.#withPort(this.#endpointsAt(address, port) ?? [], port, isUdp);
      if (found !== undefined) return found;
    }
    return undefined;
  }

  #withPort(there: number | readonly number[], port: number, isUdp: boolean): number | undefined {
    const { endpoints } = this.snapshot;
    const isThere = (index: number): boolean =>
      endpoints[index]?.port === port && (endpoints[index]?.isUdp === true) === isUdp;
    if (typeof there === "number") return isThere(there) ? there : undefined;
    let found = there.filter(isThere);
    // Any service may list the address of a workload or pod, but cannot remove its mTLS that way.
    if (found.length > 1 && found.some((at) => endpoints[at]?.mesh))
      found = found.filter((at) => endpoints[at]?.mesh ?? endpoints[at]?.host);
    // A ready workload may have taken over the address and port of an unready one.
    if (found.length > 1 && found.some((at) => endpoints[at]?.mesh && !endpoints[at]?.isUnready))
      found = found.filter((at) => !endpoints[at]?.isUnready);
    return this.#opened === undefined ? found[0] : this.#firstOf(found);
  }

  #findByServerName(serverName: string, isUdp: boolean): InboundAt | undefined {
    const name = parseServerName(serverName);
    const { workloads, endpoints, host, partners } = this.snapshot;
    if (name === undefined) return undefined;
    const workload = workloads.findIndex(
      (w) => w.name === name.workload && w.namespace === name.namespace,
    );
    const own = this.#namedPort(workload, name, isUdp);
    if (name.host !== undefined && name.host !== hostLabel(host.name)) {
      const caller = partners?.find(({ label }) => label === name.host)?.name;
      const isExported = own?.port.exports?.some(
        ({ partner, service }) => partner === caller && service === own.namedService,
      );
      return isExported ? own : undefined;
    }
    if (own !== undefined) return own;
    if (name.service === DYNAMIC_SERVICE && !isUdp)
      return this.dynamicInbound(`${name.namespace}/${name.workload}`, name.port);
    const replicas = workloads.flatMap((_, at) => this.#namedPort(at, name, isUdp) ?? []);
    if (replicas.length === 0) return undefined;
    const named = endpoints.filter(({ mesh }) => mesh?.serverName === serverName);
    const floatingAddresses = named.flatMap(({ otherAddresses = [] }) => otherAddresses);
    const replica = replicas.find(
      (at) => workloads[at.workload]?.identity === named[0]?.mesh?.identity,
    );
    return replica && floatingAddresses.length > 0 ? { ...replica, floatingAddresses } : undefined;
  }

  /** Returns the workload's port, if it backs the named service. */
  #namedPort(workload: number, name: MeshTargetName, isUdp: boolean): InboundAt | undefined {
    const { workloads, services } = this.snapshot;
    const port = workloads[workload]?.ports.find(
      (p) => p.appPort === name.port && (p.protocol === "udp") === isUdp,
    );
    const matching = port?.services.filter(({ service }) => {
      const found = services[service];
      return found !== undefined && wireName(found) === name.service;
    });
    const [target] = matching ?? [];
    if (port === undefined || target === undefined) return undefined;
    // Hosts that differ only in dots and dashes share a wire name, so the service can be ambiguous.
    const isOneService = matching?.every(({ service }) => service === target.service);
    const namedService = isOneService ? services[target.service]?.host : undefined;
    return { workload, port, service: target.service, namedService };
  }

  /** Of several services at one address, the last wins. A full compile lists them by host. */
  #indexServices(from: number): void {
    const { services } = this.snapshot;
    for (let i = from; i < services.length; i++) {
      const { host, vip4, vip6, addresses = [] } = services[i] as Service;
      for (const address of [vip4, vip6, ...addresses]) {
        if (address === undefined) continue;
        const rival = this.#opened && services[this.#serviceByAddress.get(address) ?? -1];
        if (rival === undefined || rival.host <= host) this.#serviceByAddress.set(address, i);
      }
    }
  }

  #indexEndpoints(from: number): void {
    const { endpoints, host } = this.snapshot;
    for (let i = from; i < endpoints.length; i++)
      for (const address of addressesOf(endpoints[i] as Endpoint, host)) {
        const there = this.#endpointsByAddress.get(address);
        if (there === undefined) this.#endpointsByAddress.set(address, i);
        else if (typeof there === "number") this.#endpointsByAddress.set(address, [there, i]);
        else there.push(i);
      }
  }

  #indexWorkloads(): void {
    this.snapshot.workloads.forEach(({ outboundPort, ports }, workload) => {
      this.#listenerPorts.add(outboundPort);
      for (const port of ports) {
        const at: InboundAt = { workload, port, service: port.services[0]?.service };
        const byPort = port.protocol === "udp" ? this.#udpInboundByPort : this.#inboundByPort;
        addTo(byPort, port.appPort, at);
      }
    });
  }

  #indexClusters(): Int32Array {
    const { clusters, endpoints } = this.snapshot;
    const byEndpoint = new Int32Array(endpoints.length).fill(-1);
    for (const wantsSubset of [false, true]) {
      clusters.forEach((cluster, i) => {
        if ((cluster.subset !== undefined) !== wantsSubset) return;
        for (const endpoint of allEndpointsOf(cluster))
          if (byEndpoint[endpoint] === -1) byEndpoint[endpoint] = i;
      });
    }
    return byEndpoint;
  }
}

const NO_ROUTES: readonly TcpRoute[] = [];

const atAddress = (
  there: readonly InboundAt[] | undefined,
  address: string,
): InboundAt | undefined => there?.find((at) => at.port.appAddress === address) ?? there?.[0];

function cacheOf<R>(caches: RoutesOf<R>[], workload: number | undefined): RoutesOf<R> {
  const at = workload === undefined ? 0 : workload + 1;
  let cache = caches[at];
  if (cache === undefined) {
    cache = new Map();
    caches[at] = cache;
  }
  return cache;
}

/** Uses Object.hasOwn, because a namespace may be named `constructor`. */
function viewFor(port: ServicePort, { name, namespace }: Client): PortView {
  const { inNamespace: views } = port;
  if (views === undefined) return port;
  const own = [`${namespace}/${name}`, namespace].find((client) => Object.hasOwn(views, client));
  return (own === undefined ? port : views[own]) ?? port;
}

type SourceMatch = {
  readonly sourceLabels?: Labels | undefined;
  readonly sourceNamespace?: string | undefined;
};

const canApply = (matches: readonly SourceMatch[], client: Client): boolean =>
  matches.length === 0 ||
  matches.some(
    ({ sourceLabels, sourceNamespace }) =>
      (sourceNamespace === undefined || sourceNamespace === client.namespace) &&
      (sourceLabels === undefined || labelsMatch(sourceLabels, client.labels)),
  );
