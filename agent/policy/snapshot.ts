// What one agent runs: the frozen, compiled view of the mesh. Plain data, so it is cloned to worker threads and written to
// disk as it is. control/ makes it (by compile.ts), proxy/ reads it; this file, with routing.ts and clusters.ts, is all the two share.
// Numbers that must hold per agent live in shared slots (base/slots.ts); their indices are part of the snapshot and stay
// the same for the same cluster and endpoint from one snapshot to the next (SlotBook in compile.ts).

import type { ReadinessProbe } from "../api/schema/probe.ts";
import type { ClosedPart } from "../api/session/session.ts";
import type { TlsTerms } from "../base/net/tls-settings.ts";
import type { TaskPlaces } from "../base/task-mark.ts";
import type { Authorization, OperationMatch } from "./authorization-rules.ts";
import type { AppPool, Cluster, Endpoint } from "./clusters.ts";
import type { GatewayDatagrams, GatewayPort } from "./gateway-ports.ts";
import type { TokenRule } from "./jwt-rules.ts";
import type { Labels } from "./match/labels.ts";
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
  readonly outboundPolicy: "allow_any" | "registry_only";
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
  readonly closed?: readonly ClosedPart[] | undefined;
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
export interface HostView extends Sight {
  readonly name: string;
  /** SPIFFE ID that speaks for processes of no workload. */
  readonly identity: string;
  readonly addresses: readonly string[];
  /** Where another program listens than the workload that declared the port (agent/base/net/listen-address.ts). Seen by the agent, not compiled; absent: nowhere. */
  readonly taken?: readonly string[] | undefined;
  /** For programs of no workload. Absent: no resource asks for any. */
  readonly telemetry?: Telemetry | undefined;
}

/** What a client sees of the mesh. */
export interface Sight {
  /** Ports of services that it does not see (hiddenKey). Absent: it sees all. */
  readonly hides?: readonly number[] | undefined;
  /** Absent: as for the whole mesh. */
  readonly outboundPolicy?: Snapshot["outboundPolicy"] | undefined;
}

/** A port of a service, as an index into Snapshot.services, in one number. */
export const hiddenKey = (service: number, port: number): number => service * 65_536 + port;

/** A process group on this host that backs services. */
export interface LocalWorkload extends Sight {
  readonly name: string;
  readonly namespace: string;
  readonly identity: string;
  readonly serviceAccount: string;
  readonly labels: Labels;
  /** Who its processes are, as the redirect rules match them. */
  readonly selector: ProcessSelector;
  /** Absent: it is no task of a TaskWorkload. */
  readonly task?: TaskPlaces | undefined;
  /** Its own outbound listener on 127.0.0.1 and ::1; stable for the workload on this host. */
  readonly outboundPort: number;
  readonly ports: readonly InboundPort[];
  /** Where its programs find services beside these services' own addresses. Absent: nowhere. */
  readonly listeners?: readonly EgressListener[] | undefined;
  readonly authorization: Authorization;
  /** How end users prove who they are. Absent: nobody looks for tokens. */
  readonly tokenRules?: readonly TokenRule[] | undefined;
  /** Absent: none. All that count a request must have room for it. */
  readonly rateLimits?: readonly RateLimit[] | undefined;
  /** Absent: none. */
  readonly concurrencyLimit?: ConcurrencyLimit | undefined;
  /** Absent: its app is always ready. */
  readonly probe?: ReadinessProbe | undefined;
  /** Absent: no resource asks for any. */
  readonly telemetry?: Telemetry | undefined;
}

/** An address and port at which a workload alone finds some services (Sidecar: `egress[].bind`). */
export interface EgressListener {
  readonly address: string;
  readonly port: number;
  /** Requests go by their Host; else, and where there is one service alone, all goes to the first. */
  readonly isHttp: boolean;
  /** Indices into Snapshot.services. All have that port. */
  readonly services: readonly number[];
}

/** How many requests the workload answers at once, and who is next when there are more. */
export interface ConcurrencyLimit {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  /** Absent: measured. */
  readonly maxRequests?: number | undefined;
  /** Of one caller. */
  readonly queueRequests: number;
  readonly queueMs: number;
  /** The first that names a caller holds; others have weight 1. */
  readonly weights: readonly { readonly principals: readonly string[]; readonly weight: number }[];
  /** First slots of the workload's block, and of those in which callers are counted (agent/resilience/fair-shares.ts). */
  readonly slot: number;
  readonly places: readonly number[];
}

/** A token bucket, or one for each caller. `requests` in `perMs`, at most `burst` at once. */
export interface RateLimit {
  /** `NAMESPACE/RATELIMIT:LIMIT`, as answers and metrics call it. */
  readonly name: string;
  /** Any of these; none: every request. */
  readonly to: readonly OperationMatch[];
  readonly byIdentity: boolean;
  readonly byAddress?: true | undefined;
  /** Lower case. */
  readonly byHeader: string | undefined;
  readonly requests: number;
  readonly perMs: number;
  readonly burst: number;
  /** First of two shared slots: the bucket of all, and of callers for whom no other is left. Another rate has another slot. */
  readonly slot: number;
}

export interface GatewaySettings {
  readonly is: "agent";
  /** Proxies before it that may say where a request began. Absent: none. */
  readonly trustedProxies?: number | undefined;
  /** Clients come by a load balancer that says so first (protocol/proxy-header.ts). */
  readonly hasProxyHeader?: true | undefined;
}

export type ProcessSelector =
  /** All that no other workload's selector names. */
  | { readonly is: "others" }
  /** None: the workload is a gateway, which the agent itself is. */
  | GatewaySettings
  | { readonly is: "user"; readonly user: string }
  | { readonly is: "uid"; readonly uid: number }
  | { readonly is: "gid"; readonly gid: number }
  | { readonly is: "slice"; readonly slice: string }
  /** Empty: a task that has not started yet. */
  | { readonly is: "cgroups"; readonly cgroups: readonly string[] }
  /** A container, by its name. */
  | { readonly is: "container"; readonly container: string }
  /** Containers, by their addresses. */
  | { readonly is: "network"; readonly network: string };

/** No process of this host's own network, so no rule knows the owner of what they send. */
export const areContainers = ({ is }: ProcessSelector): boolean =>
  is === "container" || is === "network";
/** Nor any other process that a rule could know. */
export const hasNoProcess = (selector: ProcessSelector): boolean =>
  selector.is === "agent" || selector.is === "others" || areContainers(selector);

/** `auto`: look at the first bytes, with a deadline. `udp`: datagrams, and no connections at all. */
export type Protocol = "http" | "tcp" | "auto" | "udp";

/** The PeerAuthentication by which a port's mode holds. */
export interface MtlsSource {
  /** `NAMESPACE/NAME` */
  readonly policy: string;
  /** The field in it. */
  readonly path: string;
  /** It has a selector, and so holds for single workloads. */
  readonly selects: boolean;
}

export interface AppPlace {
  readonly address?: string;
  readonly port: number;
  /** For calls to this address alone. Absent: to all. */
  readonly for?: string;
}

/** A port a local workload listens on. */
export interface InboundPort {
  /** Where the app listens. */
  readonly appAddress: string;
  readonly appPort: number;
  /** Where the app is instead, by a Sidecar's word. `address`: absent where it is dialled at the address that its caller dialled; or `unix://PATH`. */
  readonly leadsTo?: AppPlace | undefined;
  /** Absent: as many connections and requests as come. */
  readonly pool?: AppPool | undefined;
  readonly protocol: Protocol;
  /** To an app of `http`: HTTP/2 without TLS and without being asked. Absent: HTTP/1.1. */
  readonly speaks?: "http2" | undefined;
  /** Declared GRPC-WEB: what clients say in that, the app gets as gRPC. */
  readonly takesGrpcWeb?: true | undefined;
  /** A container may be behind it: the host leads what comes to this port on to another address. */
  readonly isPublished?: true | undefined;
  /** The app terminates TLS: `connection.sni` is what its clients' ClientHello names. */
  readonly isTls?: true | undefined;
  /** How the agent ends the TLS of callers, who come without mTLS. Absent: the app gets what they say. */
  readonly endsTls?: TlsTerms | undefined;
  /** Proxies before the app that may say where a request began. Absent: none. */
  readonly trustedProxies?: number | undefined;
  /** The app gets connections in plaintext while no agent runs. Absent: nobody gets through then. */
  readonly isOpenWhileDown?: true | undefined;
  /** Always strict for UDP. */
  readonly mtls: "strict" | "permissive" | "disable";
  /** The PeerAuthentication that says so. Absent: none does, or an older agent wrote the snapshot to disk. */
  readonly mtlsBy?: MtlsSource | undefined;
  /** Indices into Snapshot.services that this port backs, with the service's own port. */
  readonly services: readonly { readonly service: number; readonly port: number }[];
}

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
