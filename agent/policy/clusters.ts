// What a snapshot says of clusters and their endpoints: where they are, how they are reached and balanced, and what they may be asked for.
import type {
  GatewayAddress,
  Http2Options,
  KeepaliveTimes,
  TlsOrigination,
} from "../base/net/net.ts";
import type { Labels } from "./match/labels.ts";

/** Bytes that an endpoint receives on a new connection before those of the client. */
export type Preamble =
  /** Where the client is, in the PROXY protocol. */
  | { readonly is: "proxy_header"; readonly version: 1 | 2 }
  /** Of opaque connections: HTTP's CONNECT. All further bytes go to `to`, `HOST:PORT`. */
  | {
      readonly is: "tunnel";
      readonly to: string;
      /** Absent: CONNECT. */
      readonly by?: "POST" | undefined;
    };

/** Endpoints that are balanced over together: a service, or a subset of it, at one port. */
export interface Cluster {
  /** As Envoy names it: `outbound|9080|v1|reviews.default.mesh`. */
  readonly name: string;
  /** Index into Snapshot.services; -1: of none. */
  readonly service: number;
  readonly port: number;
  readonly subset: string | undefined;
  readonly endpoints: readonly number[];
  /** What goes there is passed on to one host's agent, and ends with that host: the two ends cannot see each other's silence. */
  readonly endsWithHost?: true | undefined;
  /** What goes there goes in the clear to where it was going anyway; to its endpoints, if it has any, what was going to a virtual address. */
  readonly isOriginalDst?: true | undefined;
  /** Its endpoint is `*.x`: what goes there goes to the name below x that it asks for. */
  readonly goesByName?: true | undefined;
  readonly balancer: "round_robin" | "least_request" | "random" | "consistent_hash";
  /** What leads to the same endpoint again, with `consistent_hash`. */
  readonly hashBy?: HashBy | undefined;
  /** Which endpoints are preferred for where they are. Absent: with `outlier` the nearest; "off": none. */
  readonly locality?: LocalityPolicy | "off" | undefined;
  /** New endpoints get their share little by little. */
  readonly warmup?: Warmup | undefined;
  /** Parts that keys are told apart by, a power of two. Absent: as many as usual. */
  readonly hashPlaces?: number | undefined;
  /** How endpoints without an agent are asked: in HTTP/2, or in what the client speaks. Absent: as the port says. */
  readonly speaks?: "http2" | "client" | undefined;
  readonly http2?: Http2Options | undefined;
  readonly greeting?: Preamble | undefined;
  readonly limits: ClusterLimits;
  readonly outlier: OutlierPolicy | undefined;
  readonly slots: ClusterSlots;
  /** Endpoints without an agent are dialled by TLS. Absent: in the clear. */
  readonly tls?: ClientTls | undefined;
}

export type ClientTls = Omit<TlsOrigination, "serverName" | "alpn"> & {
  /** Absent: the Host of each request, and for what is no HTTP the service's own. */
  readonly serverName?: string | undefined;
};

/** Localities are `REGION/ZONE/SUBZONE`, with `*` for all below. */
export interface LocalityPolicy {
  /** Shares for callers from a place. */
  readonly distribute?:
    | readonly {
        readonly from: string;
        readonly to: readonly { readonly to: string; readonly weight: number }[];
      }[]
    | undefined;
  /** Regions that come next. */
  readonly failover?: readonly { readonly from: string; readonly to: string }[] | undefined;
  /** Labels that near endpoints have in common with the caller, the first above all. */
  readonly labels?: readonly string[] | undefined;
  /** Zones of the nearest region get shares by their callers, where it has so many endpoints. */
  readonly zonesFrom?: number | undefined;
}

export interface Warmup {
  readonly durationMs: number;
  /** Of its weight, at the beginning. */
  readonly minimumPercent: number;
  /** 1: its share grows evenly. */
  readonly aggression: number;
}

export type HashBy =
  | { readonly is: "source_ip" }
  /** Lower case. */
  | { readonly is: "header"; readonly name: string }
  | { readonly is: "query"; readonly name: string }
  /** `sets`: attributes of the cookie that a client without one is given, as in Set-Cookie behind the value. Absent: it is given none. */
  | { readonly is: "cookie"; readonly name: string; readonly sets?: string | undefined };

/** Istio's connectionPool with its defaults; "unlimited" is 2^31 - 1 (Istio: 2^32 - 1). */
export interface ClusterLimits {
  readonly maxConnections: number;
  readonly connectTimeoutMs: number;
  readonly maxPendingRequests: number;
  readonly maxRequests: number;
  readonly maxRequestsPerConnection: number;
  /** Holds where there is no budget. */
  readonly maxRetries: number;
  /** Of a snapshot that an older agent wrote to disk: absent. */
  readonly retryBudget?: RetryBudget | undefined;
  readonly idleTimeoutMs: number;
  /** Of opaque connections; 0: none. Absent: the agent's own. */
  readonly tcpIdleTimeoutMs?: number | undefined;
  /** Since it was dialled. Absent: no bound. */
  readonly maxConnectionMs?: number | undefined;
  /** Of connections to endpoints without an agent. Absent: none. */
  readonly keepalive?: KeepaliveTimes | undefined;
}

/** What a Sidecar says of connections to an app beside the agent. */
export interface AppPool {
  readonly limits: Partial<ClusterLimits>;
  /** The app is asked in HTTP/2 whatever its port says. */
  readonly speaks?: "http2" | undefined;
  readonly http2?: Http2Options | undefined;
  /** Shared by all callers. */
  readonly slots: ClusterSlots;
  readonly endpoint: EndpointSlots;
}

/** Retries under way at once: a share of the requests under way, themselves included, and always so many. */
export interface RetryBudget {
  readonly percent: number;
  readonly minConcurrency: number;
  /** Requests that began within so many milliseconds count too. Absent: none. */
  readonly overMs?: number | undefined;
}

/** One shared slot each; see ClusterLimits. */
export interface ClusterSlots {
  readonly connections: number;
  readonly pending: number;
  readonly requests: number;
  readonly retries: number;
  /** Absent: the retry budget is a share of the requests under way alone. */
  readonly recent?: RecentSlots | undefined;
}

/** Three slots from `first` on (agent/resilience/recent-requests.ts). */
export interface RecentSlots {
  readonly first: number;
  /** How long a request counts from its beginning on. */
  readonly overMs: number;
}

export interface OutlierPolicy {
  /** 0 switches it off. */
  readonly consecutive5xx: number;
  readonly consecutiveGatewayErrors: number;
  /** Failures on the way, where they are counted apart. Absent: they are gateway errors. */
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
  /** Where its host is called as well; what goes there goes to `address`. */
  readonly otherAddresses?: readonly string[] | undefined;
  /** Those of all its addresses at which another program has the port. */
  readonly conflictAddresses?: readonly string[] | undefined;
  readonly port: number;
  readonly weight: number;
  /** How to reach it over the mesh wire; undefined: plaintext (no agent there, or DestinationRule tls DISABLE). */
  readonly mesh: MeshRoute | undefined;
  readonly workload: string;
  readonly namespace: string;
  readonly labels: Labels;
  /** The member of the gossip pool that speaks for it; undefined: no agent runs there. */
  readonly host?: string | undefined;
  readonly slots: EndpointSlots;
  /** Takes datagrams at that port, and no connections. */
  readonly isUdp?: true | undefined;
  /** Its `address` is a host name, which agents look up while somebody uses it. Absent: an IP address. */
  readonly lookup?: NameLookup | undefined;
}

/** Every address that means this endpoint on `host`. One that `host` has itself means `host`: container bridges have the same on many hosts. What
 *  other programs have there is seen by `host` itself (HostView.taken). */
export const addressesOf = (
  { address, otherAddresses = [], conflictAddresses = [], host: owner, mesh }: Endpoint,
  host: { readonly name: string; readonly addresses: readonly string[] },
): readonly string[] => {
  // The same address may be another machine's in this host's network.
  if (mesh?.gateways !== undefined) return [];
  return owner === host.name
    ? [address, ...otherAddresses]
    : [address, ...otherAddresses.filter((one) => !host.addresses.includes(one))].filter(
        (one) => !conflictAddresses.includes(one),
      );
};

export type NameLookup =
  /** Each address of the last answer is an endpoint of its own (Envoy's STRICT_DNS). `slots`: for each of its places, the first of
   *  five that are its own, in the order of EndpointSlots; the endpoint's count nothing. */
  | { readonly takes: "all"; readonly slots: readonly number[] }
  /** One endpoint, which is at the first address of the last answer (Envoy's LOGICAL_DNS). */
  | { readonly takes: "first" };

/** Addresses of one name that are used. */
export const ADDRESSES_PER_NAME_MAX = 16;

export interface MeshRoute {
  readonly port: number;
  /** See agent/api/session/mesh-wire.ts. */
  readonly serverName: string;
  /** The only SPIFFE ID that is accepted there. */
  readonly identity: string;
  /** No agent, but a peer that takes HBONE: what it is asked for. It is sent no server name. */
  readonly tunnelTo?: string | undefined;
  /** Its host is in another network: one of these is dialled instead, and passes the connection on by its server name. */
  readonly gateways?: readonly GatewayAddress[] | undefined;
}

/** One shared slot each. Times are milliseconds on the agent's monotonic clock, as 32-bit integers. */
export interface EndpointSlots {
  readonly active: number;
  readonly consecutive5xx: number;
  /** In its upper half: failures on the way that are counted apart. */
  readonly consecutiveGatewayErrors: number;
  /** 0: in rotation; otherwise when it comes back. */
  readonly ejectedUntilMs: number;
  readonly ejections: number;
  /** Shared by all endpoints of a host; see agent/resilience/host-health.ts. Undefined: of no member. */
  readonly hostHealth?: number | undefined;
}

/** Of an endpoint whose block of slots begins there (SLOTS_PER_BLOCK in agent/policy/compile/inputs/allocators.ts). */
export const slotsFrom = (first: number): EndpointSlots => ({
  active: first,
  consecutive5xx: first + 1,
  consecutiveGatewayErrors: first + 2,
  ejectedUntilMs: first + 3,
  ejections: first + 4,
});
