// The compiled form of a workload on this host: its processes, inbound ports and policies.
import type { ReadinessProbe } from "../api/schema/probe.ts";
import type { TlsSettings } from "../base/net/tls-settings.ts";
import type { TaskLocations } from "../base/task-mark.ts";
import type { Authorization, OperationMatch } from "./authorization-rules.ts";
import type { AppPool } from "./clusters.ts";
import type { TokenRule } from "./jwt-rules.ts";
import type { Labels } from "./match/labels.ts";
import type { Telemetry } from "./telemetry.ts";

export type OutboundPolicy = "allow_any" | "registry_only";

/** What a client sees of the mesh. */
export interface SidecarScope {
  /** Ports of services that it does not see (hiddenKey). Absent: it sees all. */
  readonly hides?: readonly number[] | undefined;
  /** Absent: as for the whole mesh. */
  readonly outboundPolicy?: OutboundPolicy | undefined;
}

/** A process group on this host that backs services. */
export interface LocalWorkload extends SidecarScope {
  readonly name: string;
  readonly namespace: string;
  readonly identity: string;
  readonly serviceAccount: string;
  readonly labels: Labels;
  /** Who its processes are, as the redirect rules match them. */
  readonly selector: ProcessSelector;
  /** Absent: it is no task of a TaskWorkload. */
  readonly task?: TaskLocations | undefined;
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

export interface AppEndpoint {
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
  readonly defaultEndpoint?: AppEndpoint | undefined;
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
  readonly endsTls?: TlsSettings | undefined;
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
