// Compiles a DestinationRule's traffic policy for one cluster.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#TrafficPolicy

import type { TrafficPolicySpec } from "#agent/api/networking/destination-rule.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type { KeepaliveTimes } from "#agent/base/net/net.ts";
import type {
  AppPool,
  ClientTls,
  Cluster,
  ClusterLimits,
  HashBy,
  OutlierPolicy,
  Preamble,
  Warmup,
} from "#agent/policy/clusters.ts";
import type { MergedRule, Subset } from "./destination-rules.ts";

type PortPolicy = NonNullable<TrafficPolicySpec["portLevelSettings"]>[number];
/** The sections that are overridden as a whole. */
type Sections = Pick<
  PortPolicy,
  "loadBalancer" | "connectionPool" | "outlierDetection" | "tls" | "retryBudget"
>;
export interface ClusterPolicy {
  readonly balancer: Cluster["balancer"];
  /** Optional cluster fields. */
  readonly options: Pick<
    Cluster,
    "hashBy" | "hashTableSize" | "locality" | "warmup" | "wireProtocol" | "http2" | "preamble"
  >;
  /** Traffic goes to its original destination. */
  readonly passesThrough: boolean;
  readonly limits: ClusterLimits;
  readonly outlier: OutlierPolicy | undefined;
  /**
   * Undefined: auto mTLS, wherever the endpoint supports it. `outside`: TLS origination with
   * `clientTls`.
   */
  readonly tls: "disable" | "mutual" | "external" | undefined;
  readonly clientTls: ClientTls | undefined;
  /** With `mutual`, the accepted identities. Undefined: each endpoint's own. */
  readonly peers: readonly string[] | undefined;
}

export function policyOf(
  rule: MergedRule | undefined,
  subset: Subset | undefined,
  port: number,
): ClusterPolicy {
  const preamble = preambleOf(subset?.trafficPolicy) ?? preambleOf(rule?.policy);
  const sections = subsetSections(topSections(rule?.policy, port), subset?.trafficPolicy, port);
  return {
    balancer: balancerOf(sections),
    options: {
      ...withValue("hashBy", hashByOf(sections)),
      ...withValue("hashTableSize", hashTableSizeOf(sections)),
      ...withValue("locality", localityPolicyOf(sections)),
      ...withValue("warmup", warmupOf(sections)),
      ...withValue("wireProtocol", speaksOf(sections)),
      ...withValue("http2", http2Of(sections)),
      ...withValue("preamble", preamble),
    },
    passesThrough: sections.loadBalancer?.simple === "PASSTHROUGH",
    limits: {
      ...limitsOf(sections),
      // The next request may come from another client.
      ...(preamble?.is === "proxy_header" ? { maxRequestsPerConnection: 1 } : {}),
    },
    outlier: outlierOf(sections),
    ...tlsOf(sections),
  };
}

/** The preamble cannot be set per port. */
function preambleOf(policy: TrafficPolicySpec | undefined): Preamble | undefined {
  const { tunnel, proxyProtocol } = policy ?? {};
  if (tunnel !== undefined) {
    const host = isIpv6Text(tunnel.targetHost) ? `[${tunnel.targetHost}]` : tunnel.targetHost;
    const by = tunnel.protocol === "POST" ? tunnel.protocol : undefined;
    return { is: "tunnel", to: `${host}:${tunnel.targetPort}`, ...(by && { by }) };
  }
  return proxyProtocol && { is: "proxy_header", version: proxyProtocol.version === "V2" ? 2 : 1 };
}

const portPolicy = (policy: TrafficPolicySpec | undefined, port: number): PortPolicy | undefined =>
  policy?.portLevelSettings?.find((settings) => settings.port.number === port);

/**
 * Port-level settings replace the whole policy. Sections that they omit use their defaults and are
 * not inherited.
 */
const topSections = (policy: TrafficPolicySpec | undefined, port: number): Sections =>
  portPolicy(policy, port) ?? policy ?? {};

function subsetSections(
  top: Sections,
  policy: TrafficPolicySpec | undefined,
  port: number,
): Sections {
  if (policy === undefined) return top;
  return (
    portPolicy(policy, port) ?? {
      loadBalancer: policy.loadBalancer ?? top.loadBalancer,
      connectionPool: policy.connectionPool ?? top.connectionPool,
      outlierDetection: policy.outlierDetection ?? top.outlierDetection,
      tls: policy.tls ?? top.tls,
      retryBudget: policy.retryBudget ?? top.retryBudget,
    }
  );
}

/** Envoy's default minimum cluster size for zone-aware routing. */
const ENDPOINTS_FOR_ZONES = 6;

function localityPolicyOf({ loadBalancer }: Sections): Cluster["locality"] {
  const byZone = loadBalancer?.zoneAwareLbSetting;
  if (byZone !== undefined)
    return byZone.enabled === false
      ? "off"
      : {
          ...withValue("failover", byZone.failover),
          ...withValue("labels", byZone.failoverPriority),
          zonesFrom: byZone.minClusterSize ?? ENDPOINTS_FOR_ZONES,
        };
  const given = loadBalancer?.localityLbSetting;
  if (given === undefined) return undefined;
  if (given.enabled === false) return "off";
  const distribute = given.distribute?.map(({ from, to }) => ({
    from,
    to: Object.entries(to).map(([locality, weight]) => ({ to: locality, weight })),
  }));
  return {
    ...withValue("distribute", distribute),
    ...withValue("failover", given.failover),
    ...withValue("labels", given.failoverPriority),
  };
}

function warmupOf({ loadBalancer }: Sections): Warmup | undefined {
  const {
    simple = "LEAST_REQUEST",
    consistentHash,
    warmup,
    warmupDurationSecs,
  } = loadBalancer ?? {};
  const durationMs = milliseconds(warmup?.duration ?? warmupDurationSecs, 0);
  if (durationMs === 0 || consistentHash !== undefined || simple === "RANDOM") return undefined;
  return {
    durationMs,
    minimumPercent: warmup?.minimumPercent ?? 10,
    aggression: warmup?.aggression ?? 1,
  };
}

function balancerOf({ loadBalancer }: Sections): Cluster["balancer"] {
  if (loadBalancer?.consistentHash !== undefined) return "consistent_hash";
  if (loadBalancer?.simple === "ROUND_ROBIN") return "round_robin";
  return loadBalancer?.simple === "RANDOM" ? "random" : "least_request";
}

function hashByOf({ loadBalancer }: Sections): HashBy | undefined {
  const given = loadBalancer?.consistentHash;
  if (given === undefined) return undefined;
  const { httpHeaderName: header, httpQueryParameterName: query, httpCookie: cookie } = given;
  if (header !== undefined) return { is: "header", name: header.toLowerCase() };
  if (cookie !== undefined)
    return { is: "cookie", name: cookie.name, ...withValue("sets", cookieAttributes(cookie)) };
  return query === undefined ? { is: "source_ip" } : { is: "query", name: query };
}

type HttpCookie = NonNullable<
  NonNullable<NonNullable<Sections["loadBalancer"]>["consistentHash"]>["httpCookie"]
>;

/** Builds the attributes in Envoy's order. Undefined: no cookie is set. */
function cookieAttributes({ ttl, path, attributes = [] }: HttpCookie): string | undefined {
  const ms = milliseconds(ttl, undefined);
  if (ms === undefined) return undefined;
  const age = ms === 0 ? [] : [`Max-Age=${Math.ceil(ms / 1000)}`];
  const further = attributes.map(({ name, value }) => (value ? `${name}=${value}` : name));
  return [...age, ...(path ? [`Path=${path}`] : []), ...further, "HttpOnly"].join("; ");
}

const HASH_TABLE_SIZE_MAX = 2 ** 20;
const HASH_TABLE_SIZE_DEFAULT = 2 ** 14;

function hashTableSizeOf({ loadBalancer }: Sections): number | undefined {
  const { ringHash, maglev, minimumRingSize } = loadBalancer?.consistentHash ?? {};
  const wanted = maglev?.tableSize ?? ringHash?.minimumRingSize ?? minimumRingSize ?? 0;
  if (wanted <= HASH_TABLE_SIZE_DEFAULT) return undefined;
  return Math.min(HASH_TABLE_SIZE_MAX, 2 ** Math.ceil(Math.log2(wanted)));
}

/** As in Istio, useClientProtocol overrides DO_NOT_UPGRADE. */
function speaksOf({ connectionPool }: Sections): Cluster["wireProtocol"] {
  const { useClientProtocol, h2UpgradePolicy } = connectionPool?.http ?? {};
  if (useClientProtocol === true) return "client";
  return h2UpgradePolicy === "UPGRADE" ? "http2" : undefined;
}

function http2Of({ connectionPool }: Sections): Cluster["http2"] {
  const { maxConcurrentStreams, http2KeepAlive } = connectionPool?.http ?? {};
  const pingEveryMs = milliseconds(http2KeepAlive?.interval, undefined);
  if (!maxConcurrentStreams && pingEveryMs === undefined) return undefined;
  return {
    ...withValue("streamsMax", maxConcurrentStreams || undefined),
    ...(pingEveryMs === undefined
      ? {}
      : { pingEveryMs, pongWithinMs: milliseconds(http2KeepAlive?.timeout, 20_000) }),
  };
}

/** Compiles the connection pool of a local app. Unset fields behave as for apps without limits. */
export function appPoolOf(
  connectionPool: NonNullable<Sections["connectionPool"]>,
): Pick<AppPool, "limits" | "wireProtocol" | "http2"> {
  const { tcp, http } = connectionPool;
  const {
    connectTimeoutMs,
    idleTimeoutMs,
    retryBudget: _,
    ...limits
  } = limitsOf({ connectionPool });
  const hasIdleTimeout = http?.idleTimeout !== undefined || tcp?.idleTimeout !== undefined;
  return {
    limits: {
      ...limits,
      ...withValue(
        "connectTimeoutMs",
        tcp?.connectTimeout === undefined ? undefined : connectTimeoutMs,
      ),
      ...withValue("idleTimeoutMs", hasIdleTimeout ? idleTimeoutMs : undefined),
    },
    ...withValue("wireProtocol", http?.h2UpgradePolicy === "UPGRADE" ? "http2" : undefined),
    ...withValue("http2", http2Of({ connectionPool })),
  };
}

const UNLIMITED = 2 ** 31 - 1;

export const DEFAULT_LIMITS: ClusterLimits = {
  maxConnections: UNLIMITED,
  connectTimeoutMs: 10_000,
  maxPendingRequests: UNLIMITED,
  maxRequests: UNLIMITED,
  maxRequestsPerConnection: UNLIMITED,
  maxRetries: UNLIMITED,
  retryBudget: { percent: 20, minConcurrency: 3 },
  idleTimeoutMs: 3_600_000,
};

function limitsOf({ connectionPool, retryBudget: budget }: Sections): ClusterLimits {
  if (connectionPool === undefined && budget === undefined) return DEFAULT_LIMITS;
  const { tcp, http } = connectionPool ?? {};
  return {
    // 0 means unlimited in all of these, as in Istio.
    maxConnections: tcp?.maxConnections || UNLIMITED,
    connectTimeoutMs: milliseconds(tcp?.connectTimeout, DEFAULT_LIMITS.connectTimeoutMs),
    ...(tcp?.connectTimeout === undefined ? {} : { isConnectTimeoutSet: true }),
    maxPendingRequests: http?.http1MaxPendingRequests || UNLIMITED,
    maxRequests: http?.http2MaxRequests || UNLIMITED,
    maxRequestsPerConnection: http?.maxRequestsPerConnection || UNLIMITED,
    maxRetries: http?.maxRetries || UNLIMITED,
    ...retryBudgetOf(budget, http?.maxRetries),
    idleTimeoutMs:
      milliseconds(http?.idleTimeout ?? tcp?.idleTimeout, DEFAULT_LIMITS.idleTimeoutMs) ||
      UNLIMITED,
    ...(tcp === undefined ? {} : lifetimeOf(tcp)),
  };
}

type TcpSettings = NonNullable<NonNullable<Sections["connectionPool"]>["tcp"]>;

function lifetimeOf({ idleTimeout, maxConnectionDuration, tcpKeepalive }: TcpSettings) {
  return {
    ...withValue("tcpIdleTimeoutMs", milliseconds(idleTimeout, undefined)),
    ...withValue("maxConnectionMs", milliseconds(maxConnectionDuration, undefined)),
    ...withValue("keepalive", tcpKeepalive && keepaliveOf(tcpKeepalive)),
  };
}

/** The kernel's limits (tcp(7)). */
const KEEPALIVE_SECONDS_MAX = 32_767;
const KEEPALIVE_PROBES_MAX = 127;

/** Unset fields stay absent, so that a DestinationRule overrides the MeshConfig field by field. */
export function keepaliveOf({
  probes,
  time,
  interval,
}: NonNullable<TcpSettings["tcpKeepalive"]>): KeepaliveTimes {
  const seconds = (text: string | undefined): number | undefined => {
    const ms = milliseconds(text, undefined);
    return ms && Math.min(Math.ceil(ms / 1000), KEEPALIVE_SECONDS_MAX);
  };
  return {
    ...withValue("idleSeconds", seconds(time)),
    ...withValue("intervalSeconds", seconds(interval)),
    ...withValue("probes", probes ? Math.min(probes, KEEPALIVE_PROBES_MAX) : undefined),
  };
}

const withValue = <K extends string, V>(name: K, value: V | undefined): { [_ in K]?: V } =>
  (value === undefined ? {} : { [name]: value }) as { [_ in K]?: V };

/** As in Envoy, an explicit budget replaces maxRetries. The default budget does not. */
function retryBudgetOf(
  budget: TrafficPolicySpec["retryBudget"],
  maxRetries: number | undefined,
): Pick<ClusterLimits, "retryBudget"> {
  if (budget === undefined && maxRetries !== undefined && maxRetries > 0) return {};
  const { percent = 20, minRetryConcurrency = 3 } = budget ?? {};
  const overMs = milliseconds(budget?.budgetInterval, 0);
  const recent = overMs === 0 ? {} : { overMs };
  return { retryBudget: { percent, minConcurrency: minRetryConcurrency, ...recent } };
}

function outlierOf({ outlierDetection }: Sections): OutlierPolicy | undefined {
  if (outlierDetection === undefined) return undefined;
  return {
    consecutive5xx: outlierDetection.consecutive5xxErrors ?? 5,
    consecutiveGatewayErrors: outlierDetection.consecutiveGatewayErrors ?? 0,
    intervalMs: milliseconds(outlierDetection.interval, 10_000),
    baseEjectionMs: milliseconds(outlierDetection.baseEjectionTime, 30_000),
    maxEjectionPercent: outlierDetection.maxEjectionPercent ?? 10,
    minHealthPercent: outlierDetection.minHealthPercent ?? 0,
    ...(outlierDetection.splitExternalLocalOriginErrors === true
      ? { consecutiveLocal: outlierDetection.consecutiveLocalOriginFailures || 5 }
      : {}),
    ...withValue("errorCodes", outlierDetection.outlierDetectionHttpErrorCodes),
  };
}

function tlsOf({ tls }: Sections): Pick<ClusterPolicy, "tls" | "clientTls" | "peers"> {
  const none = { clientTls: undefined, peers: undefined };
  if (tls === undefined) return { ...none, tls };
  if (tls.mode === "DISABLE") return { ...none, tls: "disable" };
  const names = tls.subjectAltNames?.length ? tls.subjectAltNames : undefined;
  if (tls.mode === "ISTIO_MUTUAL") return { ...none, tls: "mutual", peers: names };
  const isMutual = tls.mode === "MUTUAL";
  const clientTls = {
    ...withValue("serverName", tls.sni?.toLowerCase()),
    ...withValue("names", names),
    ...withValue("caFile", tls.caCertificates),
    ...withValue("caCredential", tls.insecureSkipVerify ? undefined : tls.credentialName),
    ...withValue("crlFile", tls.caCrl),
    ...withValue("credential", isMutual ? tls.credentialName : undefined),
    ...withValue("certificateFile", isMutual ? tls.clientCertificate : undefined),
    ...withValue("keyFile", isMutual ? tls.privateKey : undefined),
    ...withValue("skipsVerification", tls.insecureSkipVerify || undefined),
  };
  return { ...none, tls: "external", clientTls };
}
