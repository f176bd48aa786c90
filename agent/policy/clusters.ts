// Snapshot types for clusters and endpoints: addresses, transport, load balancing, circuit-breaker
// limits and outlier detection.
import type {
  GatewayAddress,
  Http2Options,
  KeepaliveTimes,
  TlsOrigination,
} from "#agent/base/net/net.ts";
import type { EndpointCheck } from "./health-checks.ts";
import type { Labels } from "./match/labels.ts";

/** Bytes sent to an endpoint on a new connection, before the client's data. */
export type Preamble =
  /** The client's address, in the PROXY protocol. */
  | { readonly is: "proxy_header"; readonly version: 1 | 2 }
  /**
   * An HTTP tunnel request for opaque connections. All further bytes go to `to`, which is
   * `HOST:PORT`.
   */
  | {
      readonly is: "tunnel";
      readonly to: string;
      /** Absent: CONNECT. */
      readonly by?: "POST" | undefined;
    };

/** Endpoints that are load-balanced together: a service, or a subset of it, at one port. */
export interface Cluster {
  /** As Envoy names it: `outbound|9080|v1|reviews.default.mesh`. */
  readonly name: string;
  /** Index into Snapshot.services, or -1 if the cluster has no service. */
  readonly service: number;
  readonly port: number;
  readonly subset: string | undefined;
  readonly endpoints: readonly number[];
  /** Not in `endpoints`: only calls to their own addresses reach them. */
  readonly unreadyEndpoints?: readonly number[] | undefined;
  /**
   * Connections are passed through to one host's agent and are reset when that host is down, because
   * the two ends cannot detect each other's silence. Their streams resume when it returns.
   */
  readonly endsWithHost?: true | undefined;
  /**
   * Traffic goes to its original destination in plaintext. Traffic to a virtual IP goes to the
   * cluster's endpoints, if it has any.
   */
  readonly isOriginalDst?: true | undefined;
  /**
   * Dynamic DNS: the endpoint is `*.x`, and traffic goes to the subdomain of x that the client
   * requests.
   */
  readonly goesByName?: true | undefined;
  readonly balancer: "round_robin" | "least_request" | "random" | "consistent_hash";
  /** The hash key, with `consistent_hash`. */
  readonly hashBy?: HashBy | undefined;
  /**
   * Locality preference. Absent: the nearest endpoints, if `outlier` is set. "off": no preference.
   */
  readonly locality?: LocalityPolicy | "off" | undefined;
  /** Slow start for new endpoints. */
  readonly warmup?: Warmup | undefined;
  /** Size of the consistent-hash table, a power of two. Absent: the default. */
  readonly hashTableSize?: number | undefined;
  /**
   * Upstream protocol for endpoints without an agent: HTTP/2, or the client's protocol. Absent: the
   * port's protocol.
   */
  readonly wireProtocol?: "http2" | "client" | undefined;
  /** The backend of a GRPCRoute: every app receives HTTP/2, also one behind an agent. */
  readonly isGrpc?: true | undefined;
  readonly http2?: Http2Options | undefined;
  readonly preamble?: Preamble | undefined;
  readonly limits: ClusterLimits;
  readonly outlier: OutlierPolicy | undefined;
  readonly slots: ClusterSlots;
  /** TLS to the app. For an endpoint with a MeshRoute, it runs inside mesh mTLS. Absent: none. */
  readonly tls?: ClientTls | undefined;
}

export type ClientTls = Omit<TlsOrigination, "serverName" | "alpn"> & {
  /** Absent: the Host of each request, or the service's host for non-HTTP traffic. */
  readonly serverName?: string | undefined;
};

/** Localities are `REGION/ZONE/SUBZONE`. `*` matches everything below a level. */
export interface LocalityPolicy {
  /** Weights by destination locality, for clients in each source locality. */
  readonly distribute?:
    | readonly {
        readonly from: string;
        readonly to: readonly { readonly to: string; readonly weight: number }[];
      }[]
    | undefined;
  /** Failover order between regions. */
  readonly failover?: readonly { readonly from: string; readonly to: string }[] | undefined;
  /** Labels that preferred endpoints share with the client, most important first. */
  readonly labels?: readonly string[] | undefined;
  /**
   * Enables zone-aware balancing if the nearest region has at least this many endpoints. Its zones
   * are then weighted by their clients.
   */
  readonly zonesFrom?: number | undefined;
}

export interface Warmup {
  readonly durationMs: number;
  /** Initial percentage of the endpoint's weight. */
  readonly minimumPercent: number;
  /** 1 means a linear ramp. */
  readonly aggression: number;
}

export type HashBy =
  | { readonly is: "source_ip" }
  /** Lower case. */
  | { readonly is: "header"; readonly name: string }
  | { readonly is: "query"; readonly name: string }
  /**
   * `sets` holds the Set-Cookie attributes of the cookie that a client without one receives.
   * Absent: no cookie is set.
   */
  | { readonly is: "cookie"; readonly name: string; readonly sets?: string | undefined };

/** Istio's connectionPool with its defaults. "Unlimited" is 2^31 - 1 (Istio: 2^32 - 1). */
export interface ClusterLimits {
  readonly maxConnections: number;
  readonly connectTimeoutMs: number;
  /** Set if a DestinationRule has chosen it. No request then waits longer for an outage to end. */
  readonly isConnectTimeoutSet?: true | undefined;
  readonly maxPendingRequests: number;
  readonly maxRequests: number;
  readonly maxRequestsPerConnection: number;
  /** Applies only without a retry budget. */
  readonly maxRetries: number;
  readonly retryBudget?: RetryBudget | undefined;
  readonly idleTimeoutMs: number;
  /** Idle timeout of opaque connections. 0 disables it. Absent: the agent's default. */
  readonly tcpIdleTimeoutMs?: number | undefined;
  /** Maximum connection lifetime, measured from the dial. Absent: unlimited. */
  readonly maxConnectionMs?: number | undefined;
  /** Overrides fields of Snapshot.keepalive. */
  readonly keepalive?: KeepaliveTimes | undefined;
}

/** A Sidecar's connection pool settings for a local app. */
export interface AppPool {
  readonly limits: Partial<ClusterLimits>;
  /** The app receives HTTP/2, regardless of its port's protocol. */
  readonly wireProtocol?: "http2" | undefined;
  readonly http2?: Http2Options | undefined;
  /** Shared by all callers. */
  readonly slots: ClusterSlots;
  readonly endpoint: EndpointSlots;
}

/**
 * Limits active retries to a percentage of the active requests, retries included. `minConcurrency`
 * retries are always allowed.
 */
export interface RetryBudget {
  readonly percent: number;
  readonly minConcurrency: number;
  /** Requests that began within this many milliseconds also count. Absent: none. */
  readonly overMs?: number | undefined;
}

/** One shared slot per counter. See ClusterLimits. */
export interface ClusterSlots {
  readonly connections: number;
  readonly pending: number;
  readonly requests: number;
  readonly retries: number;
  /** Absent: the retry budget considers only active requests. */
  readonly recent?: RecentSlots | undefined;
}

/** Three consecutive slots, starting at `first` (agent/resilience/recent-requests.ts). */
export interface RecentSlots {
  readonly first: number;
  /** How long a request counts after it began. */
  readonly overMs: number;
}

export interface OutlierPolicy {
  /** 0 switches it off. */
  readonly consecutive5xx: number;
  readonly consecutiveGatewayErrors: number;
  /**
   * Threshold for local-origin failures, if they are counted separately. Absent: they count as
   * gateway errors.
   */
  readonly consecutiveLocal?: number | undefined;
  /** Statuses that are errors. Absent: 5xx. */
  readonly errorCodes?: readonly number[] | undefined;
  readonly intervalMs: number;
  readonly baseEjectionMs: number;
  readonly maxEjectionPercent: number;
  readonly minHealthPercent: number;
}

export interface Endpoint {
  /** `ADDRESS:PORT`, for logs and pools. */
  readonly id: string;
  readonly address: string;
  /** Other addresses at which clients require its identity. They may have moved to a replica. */
  readonly otherAddresses?: readonly string[] | undefined;
  /** Those of its addresses at which another program or host has the port. */
  readonly conflictAddresses?: readonly string[] | undefined;
  readonly port: number;
  readonly weight: number;
  /**
   * How to reach it over mesh mTLS. Undefined: plaintext, because it has no agent or a
   * DestinationRule sets tls DISABLE.
   */
  readonly mesh: MeshRoute | undefined;
  readonly workload: string;
  readonly namespace: string;
  readonly labels: Labels;
  /** The gossip member whose health applies to it. Undefined: no agent runs there. */
  readonly host?: string | undefined;
  readonly slots: EndpointSlots;
  /** See Cluster.unreadyEndpoints. */
  readonly isUnready?: true | undefined;
  /** See CatalogEndpoint.isProbed. */
  readonly isProbed?: true | undefined;
  /** See CatalogEndpoint for these two. */
  readonly probedService?: string | undefined;
  readonly closeAfterDownMs?: number | undefined;
  /** It is unready only because of a drain. */
  readonly isDrained?: true | undefined;
  /** Absent: no HealthCheck covers it. */
  readonly healthCheck?: EndpointCheck | undefined;
  /** Accepts datagrams on that port, not connections. */
  readonly isUdp?: true | undefined;
  /**
   * `address` is a host name, which agents resolve while it is in use. Absent: it is an IP address.
   */
  readonly lookup?: NameLookup | undefined;
}

/** Returns the indices of a cluster's ready and unready endpoints. */
export const allEndpointsOf = ({ endpoints, unreadyEndpoints }: Cluster): readonly number[] =>
  unreadyEndpoints === undefined ? endpoints : [...endpoints, ...unreadyEndpoints];

/**
 * Returns every address that identifies this endpoint, as seen from `host`. An address that `host`
 * itself has means `host`, because container bridges use the same address on many hosts. `host`
 * detects its own port conflicts itself (HostView.portConflicts).
 */
export const addressesOf = (
  { address, otherAddresses = [], conflictAddresses = [], host: owner, mesh }: Endpoint,
  host: { readonly name: string; readonly addresses: readonly string[] },
): readonly string[] => {
  // In this host's network, the same address may belong to another machine.
  if (mesh?.gateways !== undefined || mesh?.isShared) return [];
  return owner === host.name
    ? [
        address,
        ...otherAddresses.filter(
          (other) => host.addresses.includes(other) || !conflictAddresses.includes(other),
        ),
      ]
    : [address, ...otherAddresses.filter((one) => !host.addresses.includes(one))].filter(
        (one) => !conflictAddresses.includes(one),
      );
};

export type NameLookup =
  /**
   * Each address of the latest DNS response is a separate endpoint (Envoy's STRICT_DNS). `slots`
   * has, for each address position, the first of five slots in the order of EndpointSlots. The
   * endpoint's own slots are unused.
   */
  | { readonly takes: "all"; readonly slots: readonly number[] }
  /** One endpoint, at the first address of the latest DNS response (Envoy's LOGICAL_DNS). */
  | { readonly takes: "first" };

/** Maximum number of addresses used per name. */
export const ADDRESSES_PER_NAME_MAX = 16;

export interface MeshRoute {
  readonly port: number;
  /** See agent/api/session/mesh-wire.ts. */
  readonly serverName: string;
  /** The SPIFFE ID that is accepted there. */
  readonly identity: string;
  /** Further accepted IDs, from `subjectAltNames`. */
  readonly otherIdentities?: readonly string[] | undefined;
  /** The peer is Istio's sidecar. Each connection has its own TLS, on the app's port. */
  readonly isSidecar?: true | undefined;
  /** The address may serve other services too, as a waypoint's does. It identifies no endpoint. */
  readonly isShared?: true | undefined;
  /** Traffic to the endpoint's own address goes through one of these. Empty: none is ready. */
  readonly waypoints?: readonly (GatewayAddress & { readonly identity: string })[] | undefined;
  /**
   * Set for an HBONE peer that is not an agent: the target of the CONNECT request. No SNI is sent
   * to it.
   */
  readonly tunnelTo?: string | undefined;
  /**
   * The host is in another network. One of these gateways is dialled instead, and forwards the
   * connection by its SNI.
   */
  readonly gateways?: readonly GatewayAddress[] | undefined;
  /** The name of the TrustDomain that the peer belongs to. Absent: it is of this mesh. */
  readonly partner?: string | undefined;
}

/** True if ztunnel, a waypoint, a sidecar or a partner terminates the mTLS, instead of a member. */
export const isIstioPeer = ({ mesh }: Endpoint): boolean =>
  mesh !== undefined && (mesh.tunnelTo !== undefined || mesh.isSidecar === true);

/** True for a pod of an Istio waypoint. */
export const isWaypoint = ({ mesh }: Endpoint): boolean =>
  mesh?.tunnelTo !== undefined && mesh.isShared === true;

/** One shared slot each. Times are milliseconds on the agent's monotonic clock, as 32-bit integers. */
export interface EndpointSlots {
  readonly active: number;
  readonly consecutive5xx: number;
  /** The upper half counts local-origin failures, if they are counted separately. */
  readonly consecutiveGatewayErrors: number;
  /** 0 while in rotation, otherwise the time at which the ejection ends. */
  readonly ejectedUntilMs: number;
  readonly ejections: number;
  /**
   * Shared by all endpoints of a host. See agent/resilience/host-health.ts. Undefined: the host is
   * not a gossip member.
   */
  readonly hostHealth?: number | undefined;
}

/**
 * The slots of an endpoint whose block starts at `first` (SLOTS_PER_BLOCK in
 * agent/policy/compile/inputs/allocators.ts).
 */
export const slotsFrom = (first: number): EndpointSlots => ({
  active: first,
  consecutive5xx: first + 1,
  consecutiveGatewayErrors: first + 2,
  ejectedUntilMs: first + 3,
  ejections: first + 4,
});
