// What one agent runs: the frozen, compiled view of the mesh. Plain data, so it is cloned to worker threads and written to
// disk as it is. control/ makes it (by compile.ts), proxy/ reads it; this file, with routing.ts and clusters.ts, is all the two share.
// Numbers that must hold per agent live in shared slots (base/slots.ts); their indices are part of the snapshot and stay
// the same for the same cluster and endpoint from one snapshot to the next (SlotBook in compile.ts).

import type { FailClosedResource } from "../api/session/session.ts";
import type { Cluster, Endpoint } from "./clusters.ts";
import type { GatewayDatagrams, GatewayPort } from "./gateway-ports.ts";
import type { LocalWorkload, OutboundPolicy, Protocol, SidecarScope } from "./local-workload.ts";
import type { PackedTable } from "./packed-table.ts";
import type { HttpRoute, Rollout, TcpRoute } from "./routing.ts";
import type { Telemetry } from "./telemetry.ts";

export interface Snapshot {
  /** Rises when the server's state was replaced; a lower version is refused unless the epoch rose. */
  readonly epoch: number;
  readonly version: number;
  readonly trustDomain: string;
  readonly host: HostView;
  readonly workloads: readonly LocalWorkload[];
  /** Ports that the agent itself serves. Absent: none. */
  readonly gateways?: readonly GatewayPort[] | undefined;
  /** UDP ports of the same kind. Absent: none. */
  readonly udpGateways?: readonly GatewayDatagrams[] | undefined;
  /** SPIFFE IDs of agents that serve gateways, here or elsewhere. They may say whose certificate they saw. Absent: none. */
  readonly gatewayIdentities?: readonly string[] | undefined;
  readonly services: readonly Service[];
  readonly clusters: readonly Cluster[];
  readonly endpoints: readonly Endpoint[];
  /** More services, which are packed. Tables opens them; wholeSnapshot() lists all. Absent: the lists above are complete. */
  readonly parts?: SnapshotParts | undefined;
  /** Under way, with requests for both versions. Absent: none. */
  readonly rollouts?: readonly Rollout[] | undefined;
  /** What happens to redirected traffic to unknown destinations: only `all` mode redirects such traffic. */
  readonly outboundPolicy: OutboundPolicy;
  /** What is done to the path of a request before anybody reads it (protocol/http1/normalize.ts). Absent: "base". */
  readonly pathNormalization?:
    | "none"
    | "merge_slashes"
    | "decode_and_merge_slashes"
    | "strict"
    | undefined;
  /** From the next start on. Absent: one a core. */
  readonly dataThreads?: number | undefined;
  /** Resources that this version knows only in part; absent: none. */
  readonly failClosed?: readonly FailClosedResource[] | undefined;
}

/** See agent/policy/lookup/snapshot-parts.ts. No service in a part has a UDP port, blocks of addresses or a wildcard host. */
export interface SnapshotParts {
  /** Its rows are of type Part. */
  readonly table: PackedTable;
  /** For the host, then for each workload: a name that all clients with the same Sight share. */
  readonly viewers: readonly string[];
  /** The viewers from which some part hides a port. */
  readonly limited: readonly string[];
  /** Ports on which a service of some part may speak HTTP, or takes TLS. */
  readonly httpPorts: readonly number[];
  readonly tlsPorts: readonly number[];
  /** A checksum of all their names. */
  readonly names: number;
  /** EndpointSlots.hostHealth of all their endpoints. Data threads do not get it. */
  readonly hostSlots?: readonly (readonly [host: string, slot: number])[] | undefined;
}

/** What it sees is what programs of no workload do. */
export interface HostView extends SidecarScope {
  readonly name: string;
  /** SPIFFE ID that speaks for processes of no workload. */
  readonly identity: string;
  readonly addresses: readonly string[];
  /** Where another program listens than the workload that declared the port (agent/base/net/listen-address.ts). Seen by the agent, not compiled; absent: nowhere. */
  readonly portConflicts?: readonly string[] | undefined;
  /** For programs of no workload. Absent: no resource asks for any. */
  readonly telemetry?: Telemetry | undefined;
}

/** A port of a service, as an index into Snapshot.services, in one number. */
export const hiddenKey = (service: number, port: number): number => service * 65_536 + port;

export interface Service {
  /** Canonical host, `NAME.NAMESPACE.mesh`, or a ServiceEntry's host as written. */
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  /** All names that mean it, lower case, without final dot, the canonical one first. Bare names as this host sees them. DNS answers
   *  them where there is a virtual address; `*.x` of a ServiceEntry never has one. */
  readonly names: readonly string[];
  readonly vip4: string | undefined;
  readonly vip6: string | undefined;
  /** Further addresses that mean this service when dialled: a ServiceEntry's own. */
  readonly addresses?: readonly string[] | undefined;
  /** Blocks of addresses that mean it where nobody else is known. */
  readonly blocks?: readonly string[] | undefined;
  /** True for a ServiceEntry of location MESH_EXTERNAL. */
  readonly isExternal: boolean;
  /** Index into Snapshot.services of a wildcard (`*.x`) that stands for this name, too. Absent: the service is declared by its own name. */
  readonly within?: number | undefined;
  /** No client here sees it, so that DNS leaves its names to the resolvers. */
  readonly isUnseen?: true | undefined;
  readonly ports: readonly ServicePort[];
}

export interface ServicePort {
  readonly port: number;
  readonly name: string;
  readonly protocol: Protocol;
  /** As InboundPort's; for endpoints that no agent guards. */
  readonly speaks?: "http2" | undefined;
  /** As InboundPort's. */
  readonly takesGrpcWeb?: true | undefined;
  /** First match wins. Always ends in a route that matches all, unless a VirtualService left a gap (then: 404, NR). */
  readonly httpRoutes: readonly HttpRoute[];
  readonly tcpRoutes: readonly TcpRoute[];
  /** Declared TLS or HTTPS: carried as it comes, and sent where its ClientHello wants to go. */
  readonly isTls?: true | undefined;
  /** What goes to that port and is nobody else's goes there: the service has no address of its own. */
  readonly takesAll?: true | undefined;
  /** Where they are, they decide instead of `tcpRoutes`, and what none matches is refused. */
  readonly tlsRoutes?: readonly TcpRoute[] | undefined;
  /** The cluster of the whole service at this port. */
  readonly cluster: number;
  /** By which it is reached without routes and rules. Absent: every client here sees the service. */
  readonly bare?: number | undefined;
  /** Changes for clients of these namespaces or workloads (agent/policy/match/exported.ts), because a DestinationRule of theirs overrides the service's own (Istio looks
   *  in the client's namespace first). Read through Tables, which knows the client. */
  readonly inNamespace?: { readonly [clientNamespace: string]: PortView } | undefined;
}

export interface PortView {
  readonly httpRoutes: readonly HttpRoute[];
  readonly tcpRoutes: readonly TcpRoute[];
  readonly tlsRoutes?: readonly TcpRoute[] | undefined;
  readonly cluster: number;
}
