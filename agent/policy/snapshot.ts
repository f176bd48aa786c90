// The snapshot: the frozen, compiled view of the mesh that one agent runs. It is plain data, so it
// can be cloned to worker threads and written to disk unchanged. control/ builds it with
// compile.ts, and proxy/ reads it. They share only this file, routing.ts and clusters.ts.
//
// Per-agent counters live in shared slots (base/slots.ts). The snapshot holds their indices, which
// stay the same for a cluster or endpoint across snapshots (SlotAllocator).

import type { FailClosedResource, ReleasedAddress } from "#agent/api/session/session.ts";
import type { AuditSettings } from "#agent/api/telemetry/audit-sinks.ts";
import type { KeepaliveTimes } from "#agent/base/net/net.ts";
import type { PortRange } from "#agent/base/net/port-ranges.ts";
import type { TaskHost } from "#agent/contracts/hosts/task-host.ts";
import type { Partner } from "#agent/contracts/mesh/partner.ts";
import type { Cluster, Endpoint } from "./clusters.ts";
import type { GatewayDatagrams, GatewayPort } from "./gateway-ports.ts";
import type { FailingByCheck, HealthCheck } from "./health-checks.ts";
import type { LocalWorkload, OutboundPolicy, Protocol, SidecarScope } from "./local-workload.ts";
import type { PackedTable } from "./packed-table.ts";
import type { HttpRoute, Rollout, TcpRoute } from "./routing.ts";
import type { Telemetry } from "./telemetry.ts";

export interface Snapshot {
  /**
   * Increases when the server's state is replaced. A lower version is rejected unless the epoch
   * increased.
   */
  readonly epoch: number;
  readonly version: number;
  readonly trustDomain: string;
  /** The namespaces in which other CAs under the root may issue identities. Absent: none. */
  readonly trustedNamespaces?: readonly string[] | undefined;
  /** Absent: none. */
  readonly partners?: readonly Partner[] | undefined;
  readonly host: HostView;
  readonly workloads: readonly LocalWorkload[];
  /** The whole host or one of its gateways is drained, so its readiness fails. */
  readonly isDrained?: true | undefined;
  /** Absent: no Mesos or Nomad task of this host can get an identity. */
  readonly taskHost?: TaskHost | undefined;
  /** Gateway ports that the agent itself serves. Absent: none. */
  readonly gateways?: readonly GatewayPort[] | undefined;
  /** UDP gateway ports. Absent: none. */
  readonly udpGateways?: readonly GatewayDatagrams[] | undefined;
  /**
   * SPIFFE IDs of the agents that serve gateways, on any host. They are trusted to forward client
   * certificate details. Absent: none.
   */
  readonly gatewayIdentities?: readonly string[] | undefined;
  /** Absent: no Workload has `dynamicPorts`. */
  readonly dynamicPeers?: readonly DynamicPeer[] | undefined;
  /** The server's list is full, so clients may not know this host's dynamic ports. */
  readonly mayLackDynamicPeers?: true | undefined;
  readonly services: readonly Service[];
  readonly clusters: readonly Cluster[];
  readonly endpoints: readonly Endpoint[];
  /**
   * Further services, in packed form. Tables unpacks them on demand, and wholeSnapshot() lists all.
   * Absent: the lists above are complete.
   */
  readonly parts?: SnapshotParts | undefined;
  /** Absent: none. */
  readonly released?: readonly ReleasedAddress[] | undefined;
  /** Set by withReadiness(), never by the compiler. */
  readonly readinessOverrides?: ReadinessByKey | undefined;
  /**
   * The results of this host's probes, by their names. Where connections need a ready app, a probe
   * without a result yet admits none, and closes none. Set by DataThreads, never by the compiler.
   */
  readonly ownReadiness?: ReadinessByKey | undefined;
  /** Absent: none. */
  readonly healthChecks?: readonly HealthCheck[] | undefined;
  /** By the port of a probed app, the version of the PROXY header that its clients send. */
  readonly proxyHeaders?: Readonly<Record<number, 1 | 2>> | undefined;
  /** The HealthChecks' results. Set by the agent, never by the compiler. Absent: none yet. */
  readonly failing?: FailingByCheck | undefined;
  /** Rollouts in progress, which send requests to both versions. Absent: none. */
  readonly rollouts?: readonly Rollout[] | undefined;
  /** Handling of traffic to unknown destinations. Only `all` mode redirects such traffic. */
  readonly outboundPolicy: OutboundPolicy;
  /**
   * Path normalisation, applied before anything reads the path (protocol/http1/normalize.ts).
   * Absent: "base" for a path that is read (lookup/path-readers.ts), and "none" for any other.
   */
  readonly pathNormalization?:
    | "none"
    | "base"
    | "merge_slashes"
    | "decode_and_merge_slashes"
    | "strict"
    | undefined;
  /** The fields that the MeshConfig's `tcpKeepalive` sets. Absent: the defaults. */
  readonly keepalive?: KeepaliveTimes | undefined;
  /** The sinks of audit records. Absent: the default file. */
  readonly audit?: AuditSettings | undefined;
  /** Takes effect at the next start. Absent: one per core. */
  readonly dataThreads?: number | undefined;
  /** Resources that this build supports only in part and runs in fail-closed form. Absent: none. */
  readonly failClosed?: readonly FailClosedResource[] | undefined;
}

/** True means ready. The keys come from readinessKeyOf(). */
export type ReadinessByKey = Readonly<Record<string, boolean>>;

/** A workload that may listen on any port of these ranges, at this address. */
export interface DynamicPeer {
  readonly address: string;
  readonly ranges: readonly PortRange[];
  readonly workload: string;
  readonly namespace: string;
  readonly identity: string;
}

/** See agent/policy/lookup/snapshot-parts.ts. No service in a part is headless, or has a UDP port, blocks of addresses or a wildcard host. */
export interface SnapshotParts {
  /** Its rows are of type Part. */
  readonly table: PackedTable;
  /**
   * A viewer name for the host, then one for each workload. Clients with the same SidecarScope
   * share a name.
   */
  readonly viewers: readonly string[];
  /** The viewers from which some part hides a port. */
  readonly limited: readonly string[];
  /** Ports on which a service in some part may use HTTP, or uses TLS. */
  readonly httpPorts: readonly number[];
  readonly tlsPorts: readonly number[];
  /** Set if a service in some part has Service.undeclaredPorts. */
  readonly passesThrough?: true | undefined;
  /** A checksum of the names of all packed services. */
  readonly names: number;
  /** The readiness of all packed endpoints that are probed. Not sent to data threads. */
  readonly readiness?: readonly (readonly [key: string, isReady: boolean])[] | undefined;
  /** EndpointSlots.hostHealth of all packed endpoints. Not sent to data threads. */
  readonly hostSlots?: readonly (readonly [host: string, slot: number])[] | undefined;
}

/** This host. Its scope applies to processes that belong to no workload. */
export interface HostView extends SidecarScope {
  readonly name: string;
  /** The SPIFFE ID used for processes of no workload. */
  readonly identity: string;
  readonly addresses: readonly string[];
  /**
   * Listen addresses where another program holds a port that a workload declared
   * (agent/base/net/listen-address.ts). Detected by the agent, not compiled. Absent: none.
   */
  readonly portConflicts?: readonly string[] | undefined;
  /** For processes of no workload. Absent: no resource configures any. */
  readonly telemetry?: Telemetry | undefined;
}

/** Packs an index into Snapshot.services and a port into one number. */
export const hiddenKey = (service: number, port: number): number => service * 65_536 + port;

/** True if any service, packed or not, has Service.undeclaredPorts, or an address is released. */
export const passesThrough = ({ services, parts, released }: Snapshot): boolean =>
  released !== undefined ||
  (parts?.passesThrough ?? services.some(({ undeclaredPorts }) => undeclaredPorts !== undefined));

/** What a virtual IP's undeclared ports lead to. */
export type PassingService = Pick<Service, "host" | "undeclaredPorts" | "ports">;

export interface Service {
  /** Canonical host, `NAME.NAMESPACE.mesh`, or a ServiceEntry's host as written. */
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  /**
   * All names of the service, canonical name first, in lower case and without a trailing dot. Bare
   * names are as this host resolves them. DNS resolves them if the service has a virtual IP or
   * `instances`. A ServiceEntry's `*.x` has neither.
   */
  readonly names: readonly string[];
  /** By a name without a namespace: the local namespaces for which it means their own service. */
  readonly namesakes?: Readonly<Record<string, readonly string[]>> | undefined;
  readonly vip4: string | undefined;
  readonly vip6: string | undefined;
  /** A ServiceEntry's own addresses, which also identify this service when dialled. */
  readonly addresses?: readonly string[] | undefined;
  /** CIDR blocks that identify this service if the address belongs to no other. */
  readonly blocks?: readonly string[] | undefined;
  /**
   * Set if the name also exists outside the mesh. Traffic to an undeclared port of its virtual IPs
   * then passes through, to the DNS addresses of `host` or to those of its endpoints.
   */
  readonly undeclaredPorts?: "host" | "endpoints" | undefined;
  /**
   * Set for a headless service, which has no virtual IP. Its names resolve to these addresses.
   * `host` is the mesh host at the address, or empty.
   */
  readonly instances?:
    | readonly { readonly host: string; readonly address: string; readonly isDrained?: true }[]
    | undefined;
  /** The namespaces that `exportTo` admits, for calls that no Sidecar restricts. Absent: all. */
  readonly exportedTo?: readonly string[] | undefined;
  /** True for a ServiceEntry of location MESH_EXTERNAL. */
  readonly isExternal: boolean;
  /**
   * Index into Snapshot.services of a wildcard (`*.x`) that covers this name. Absent: the service
   * is declared under its own name.
   */
  readonly within?: number | undefined;
  /** No local client can see it, so DNS forwards its names to the resolvers. */
  readonly isUnseen?: true | undefined;
  readonly ports: readonly ServicePort[];
}

export interface ServicePort {
  readonly port: number;
  readonly name: string;
  readonly protocol: Protocol;
  /** As in InboundPort, for endpoints without an agent. */
  readonly wireProtocol?: "http2" | undefined;
  /** As in InboundPort. */
  readonly takesGrpcWeb?: true | undefined;
  /**
   * The first match wins. Ends in a catch-all route, unless a VirtualService leaves a gap (404,
   * NR).
   */
  readonly httpRoutes: readonly HttpRoute[];
  readonly tcpRoutes: readonly TcpRoute[];
  /** Declared TLS or HTTPS: forwarded unchanged and routed by SNI. */
  readonly isTls?: true | undefined;
  /** The service has no address, so it receives all otherwise unclaimed traffic to this port. */
  readonly takesAll?: true | undefined;
  /** If present, these replace `tcpRoutes`, and a connection that matches none is rejected. */
  readonly tlsRoutes?: readonly TcpRoute[] | undefined;
  /** The cluster of the whole service at this port. */
  readonly cluster: number;
  /**
   * The cluster for reaching the service without routes and rules. Absent: every local client can
   * see the service.
   */
  readonly bare?: number | undefined;
  /**
   * Overrides for clients in these namespaces or workloads (agent/policy/match/exported.ts). Their
   * DestinationRule overrides the service's, because Istio checks the client's namespace first.
   * Read it through Tables, which has the client.
   */
  readonly inNamespace?: { readonly [clientNamespace: string]: PortView } | undefined;
}

export interface PortView {
  readonly httpRoutes: readonly HttpRoute[];
  readonly tcpRoutes: readonly TcpRoute[];
  readonly tlsRoutes?: readonly TcpRoute[] | undefined;
  readonly cluster: number;
}
