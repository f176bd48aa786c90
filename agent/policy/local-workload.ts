// The compiled form of a workload on this host: its processes, inbound ports and policies.
import type { NamedProbe } from "#agent/api/ironmesh/workload-probes.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { isInRanges, type PortRange } from "#agent/base/net/port-ranges.ts";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import type { TaskLocations } from "#agent/contracts/hosts/task-mark.ts";
import type { Authorization, ConditionMatch, OperationMatch } from "./authorization-rules.ts";
import type { AppPool } from "./clusters.ts";
import type { TokenRule } from "./jwt-rules.ts";
import type { Labels } from "./match/labels.ts";
import type { Telemetry } from "./telemetry.ts";

export type OutboundPolicy = "allow_any" | "registry_only";

/** The part of the mesh that is visible to a client. */
export interface SidecarScope {
  /**
   * Service ports that are hidden from the client, as hiddenKey values. Absent: all are visible.
   */
  readonly hides?: readonly number[] | undefined;
  /** Absent: the mesh-wide policy. */
  readonly outboundPolicy?: OutboundPolicy | undefined;
}

/**
 * The compiled policies of a workload's HTTP filters. Each compiler in compile/workloads/ adds its
 * own optional member by declaration merging, because the data path may not import a compiler.
 */
// biome-ignore lint/suspicious/noEmptyInterface: the compilers declare the members
export interface FilterConfigs {}

export type FilterConfig<Name extends keyof FilterConfigs> = NonNullable<FilterConfigs[Name]>;

/** A process group on this host that backs services. */
export interface LocalWorkload extends SidecarScope, FilterConfigs {
  readonly name: string;
  readonly namespace: string;
  readonly identity: string;
  readonly serviceAccount: string;
  readonly labels: Labels;
  /** Selects the workload's processes in the redirect rules. */
  readonly selector: ProcessSelector;
  /** Absent: it is not a task of a TaskWorkload. */
  readonly task?: TaskLocations | undefined;
  /** Its own outbound listener on 127.0.0.1 and ::1; stable for the workload on this host. */
  readonly outboundPort: number;
  readonly ports: readonly InboundPort[];
  /** Its processes' TCP listeners in these ranges are its ports too. Absent: none. */
  readonly dynamicPorts?: readonly PortRange[] | undefined;
  /** For ports outside `ports`. Read it with mtlsAt(). Absent: none is STRICT. */
  readonly mtlsByPort?: MtlsByPort | undefined;
  /**
   * Local listeners through which its processes reach services, besides the services' own
   * addresses. Absent: none.
   */
  readonly listeners?: readonly EgressListener[] | undefined;
  readonly authorization: Authorization;
  /** JWT rules for end users. Absent: tokens are not checked. */
  readonly tokenRules?: readonly TokenRule[] | undefined;
  /** Absent: the Workload API denies its processes. */
  readonly workloadApi?: "JWT" | "X509_AND_JWT" | undefined;
  /** An operator took it out of load balancing. It still serves all traffic that arrives. */
  readonly isDrained?: true | undefined;
  /** See CLOSED_ANNOTATION. */
  readonly isClosed?: true | undefined;
  /** Absent: the app is always ready. */
  readonly probes?: readonly NamedProbe[] | undefined;
  /** Absent: no resource configures any. */
  readonly telemetry?: Telemetry | undefined;
}

/**
 * An address and port through which only this workload reaches some services (Sidecar:
 * `egress[].bind`).
 */
export interface EgressListener {
  readonly address: string;
  readonly port: number;
  /**
   * True: requests are routed by their Host. Otherwise, or with a single service, all traffic goes
   * to the first service.
   */
  readonly isHttp: boolean;
  /** Indices into Snapshot.services. All have that port. */
  readonly services: readonly number[];
}

/**
 * A token bucket, shared or per client. Allows `requests` in `perMs`, and at most `burst` at once.
 */
export interface RateLimit {
  /** `NAMESPACE/RATELIMIT:LIMIT`, as used in responses and metrics. */
  readonly name: string;
  /** Any entry may match, and an empty list matches every request. */
  readonly to: readonly OperationMatch[];
  /** All must match. A limit with conditions counts no datagrams. */
  readonly when?: readonly ConditionMatch[] | undefined;
  /** Names are in lower case. */
  readonly denialHeaders?: readonly (readonly [name: string, value: string])[] | undefined;
  readonly byIdentity: boolean;
  readonly byAddress?: true | undefined;
  /** Lower case. */
  readonly byHeader: string | undefined;
  readonly requests: number;
  readonly perMs: number;
  readonly burst: number;
  /**
   * The first of two slots of the shared bucket, which also serves clients when no per-client
   * bucket is free. A changed rate gets a new slot.
   */
  readonly slot: number;
  /** The path of a claim, as for claimAt(). */
  readonly byClaim?: readonly string[] | undefined;
  /** Canonical hosts of the called services. Absent: the limit counts inbound traffic. */
  readonly outboundHosts?: readonly string[] | undefined;
  readonly isDryRun?: true | undefined;
  readonly hasResponseHeaders?: true | undefined;
  /** Present if all hosts count together. Such a limit has no slot. */
  readonly mesh?: MeshScope | undefined;
}

interface MeshScope {
  readonly timeoutMs: number;
  /** Requests pass while no config server responds. */
  readonly failsOpen: boolean;
  /** The response header with a request's cost, in lower case. */
  readonly costHeader: string | undefined;
}

export interface GatewaySettings {
  readonly is: "agent";
  /**
   * Number of proxies in front of it that are trusted to report the client's address. Absent: none.
   */
  readonly trustedProxies?: number | undefined;
  /**
   * Clients connect through a load balancer that sends a PROXY protocol header first
   * (protocol/proxy-header.ts).
   */
  readonly hasProxyHeader?: true | undefined;
}

export type ProcessSelector =
  /** All processes that no other workload selects. */
  | { readonly is: "others" }
  /** No processes: the workload is a gateway that the agent itself serves. */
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

/**
 * Containers are outside the host's network namespace, so no rule can match the owner of their
 * packets.
 */
export const areContainers = ({ is }: ProcessSelector): boolean =>
  is === "container" || is === "network";

/** True if the selector names no process that a redirect rule could match. */
export const hasNoProcess = (selector: ProcessSelector): boolean =>
  selector.is === "agent" || selector.is === "others" || areContainers(selector);

/** `auto`: detected from the first bytes, with a deadline. `udp`: datagrams only. */
export type Protocol = "http" | "tcp" | "auto" | "udp";

/** The PeerAuthentication that sets a port's mTLS mode. */
export interface MtlsSource {
  /** `NAMESPACE/NAME` */
  readonly policy: string;
  /** The path of the field that sets the mode. */
  readonly path: string;
  /** The policy has a selector, so it applies to specific workloads. */
  readonly selects: boolean;
}

export interface EffectiveMtls {
  readonly mode: InboundPort["mtls"];
  readonly by: MtlsSource;
}

/** Port 0 stands for all ports without an entry. */
export type MtlsByPort = Readonly<Record<number, EffectiveMtls>>;

export const mtlsOf = (
  effective: EffectiveMtls | undefined,
): Pick<InboundPort, "mtls" | "mtlsBy"> =>
  effective === undefined ? { mtls: "permissive" } : { mtls: effective.mode, mtlsBy: effective.by };

/** The mode of a port that no service declares. */
export const mtlsAt = ({ mtlsByPort }: LocalWorkload, port: number) =>
  mtlsOf(mtlsByPort?.[port] ?? mtlsByPort?.[0]);

/** Undefined if the port is outside the workload's `dynamicPorts`. */
export const dynamicPortOf = (
  workload: LocalWorkload,
  appPort: number,
  appAddress = "0.0.0.0",
): InboundPort | undefined =>
  isInRanges(workload.dynamicPorts ?? [], appPort)
    ? {
        appAddress,
        appPort,
        protocol: "tcp",
        isDynamic: true,
        ...mtlsAt(workload, appPort),
        services: [],
      }
    : undefined;

export interface AppEndpoint {
  readonly address?: string;
  readonly port: number;
  /** Applies only to calls to this address. Absent: to all. */
  readonly for?: string;
}

/** A port a local workload listens on. */
export interface InboundPort {
  /** Where the app listens. */
  readonly appAddress: string;
  readonly appPort: number;
  /**
   * A Sidecar's override of where the app listens. `address` may be `unix://PATH`. If it is absent,
   * the agent dials the address that the client dialled.
   */
  readonly defaultEndpoint?: AppEndpoint | undefined;
  /** Absent: connections and requests are unlimited. */
  readonly pool?: AppPool | undefined;
  readonly protocol: Protocol;
  /** An `http` app receives cleartext HTTP/2 with prior knowledge. Absent: HTTP/1.1. */
  readonly wireProtocol?: "http2" | undefined;
  /** Declared GRPC-WEB: gRPC-Web calls are translated to gRPC for the app. */
  readonly takesGrpcWeb?: true | undefined;
  /** A container may be behind the port: the host forwards its traffic to another address. */
  readonly isPublished?: true | undefined;
  /** The app terminates TLS, and `connection.sni` is read from the client's ClientHello. */
  readonly isTls?: true | undefined;
  /**
   * Settings for terminating the TLS of clients that do not use mesh mTLS. Absent: the app receives
   * their bytes unchanged.
   */
  readonly endsTls?: TlsSettings | undefined;
  /**
   * Number of proxies in front of the app that are trusted to report the client's address. Absent:
   * none.
   */
  readonly trustedProxies?: number | undefined;
  /** One of LocalWorkload.dynamicPorts. Another program may be listening on it. */
  readonly isDynamic?: true | undefined;
  /** The agent is a gateway on this port, so no local app is behind it. */
  readonly isGateway?: true | undefined;
  /** While no agent runs, connections reach the app in plaintext. Absent: they are rejected. */
  readonly isOpenWhileDown?: true | undefined;
  /** A service of the port has `export`, so Istio's sidecars and ztunnel connect to it. */
  readonly isExported?: true | undefined;
  /** The services of this port that a TrustDomain exports, by their hosts. Absent: none. */
  readonly exports?: readonly { readonly partner: string; readonly service: string }[] | undefined;
  /** Always strict for UDP. */
  readonly mtls: "strict" | "permissive" | "disable";
  /**
   * The PeerAuthentication that sets the mode. Absent: there is none.
   */
  readonly mtlsBy?: MtlsSource | undefined;
  /** Indices into Snapshot.services that this port backs, with the service's own port. */
  readonly services: readonly { readonly service: number; readonly port: number }[];
}

/** True if `address: loopback` makes the port STRICT, and no PeerAuthentication does. */
export const isStrictByAddress = ({ mtls, mtlsBy, appAddress }: InboundPort): boolean =>
  mtls === "strict" && mtlsBy === undefined && isLoopback(appAddress);

export const hasExportedPort = ({ ports }: LocalWorkload): boolean =>
  ports.some(({ isExported }) => isExported);

/**
 * The identity that a host presents to a client without SNI.
 * The host stands in for several exported identities, whose ServiceEntries accept it.
 * Without exports the oldest workload wins, so that a new one does not break its clients.
 */
export function chooseDefaultIdentity({
  workloads,
  host,
}: {
  readonly workloads: readonly LocalWorkload[];
  readonly host: { readonly identity: string };
}): string {
  const exported = workloads.filter(hasExportedPort);
  const { identity } = exported[0] ?? workloads.find(({ ports }) => ports.length > 0) ?? host;
  return exported.every((workload) => workload.identity === identity) ? identity : host.identity;
}
