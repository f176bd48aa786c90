// The advice for Consul fields that have no counterpart.
import { type Advice, NO_ACTION } from "#cli/import/losses.ts";

const NO_COUNTERPART = "Ironmesh has no such setting";
const CHECK = "check that the service works without it";
const TWO_SITES = "join the sites into one mesh, with gateways between their networks";
const COMMENT: Advice = ["unused", "descriptions and metadata are not copied", NO_ACTION];
const TIMEOUT: Advice = [
  "differs",
  "the destination's agent sets no timeout of its own",
  "set `timeout` in a VirtualService",
];
const LOCALITY: Advice = [
  "differs",
  "locality is not imported",
  "label the Workloads with their zone, and set localityLbSetting in a DestinationRule",
];
const SITES: Advice = ["differs", "mesh gateways and peers are not imported", TWO_SITES];
const REDIRECT: Advice = ["unused", "agents always redirect declared traffic", NO_ACTION];
const TUNING: Advice = ["unused", "agents balance connections over their own threads", NO_ACTION];
const PLAIN: Advice = ["differs", NO_COUNTERPART, CHECK];

const ADVICE: Readonly<Record<string, Advice>> = {
  Meta: COMMENT,
  LegacyMeta: COMMENT,
  Description: COMMENT,
  Mode: REDIRECT,
  TransparentProxy: REDIRECT,
  BalanceInboundConnections: TUNING,
  BalanceOutboundConnections: TUNING,
  MeshGateway: SITES,
  Peering: SITES,
  LocalConnectTimeoutMs: TIMEOUT,
  LocalRequestTimeoutMs: TIMEOUT,
  LocalIdleTimeoutMs: TIMEOUT,
  PrioritizeByLocality: LOCALITY,
  FailoverPolicy: LOCALITY,
  Failover: [
    "differs",
    "calls fail when the service has no healthy endpoint, because no other service takes over",
    "declare the standby instances as Workloads of this service, and set localityLbSetting.failoverPriority",
  ],
  OnlyPassing: [
    "differs",
    "instances in state warning get traffic too",
    "give the Workload a `probe`",
  ],
  Expose: [
    "refuses",
    "exposed paths need an identity like all other paths",
    "use the Workload's `probe`, or add an ALLOW rule for these paths",
  ],
  ExternalSNI: [
    "refuses",
    "the service belongs to another mesh",
    "declare it by a ServiceEntry, with `tls` in a DestinationRule",
  ],
  MaxInboundConnections: [
    "differs",
    "connections to the service are not limited",
    "write a ConcurrencyLimit",
  ],
  AccessLogs: [
    "differs",
    "access logs are not imported",
    "write accessLogFile into the MeshConfig (/usr/share/doc/ironmesh/docs/tasks/logs.md)",
  ],
  IdleTimeout: [
    "differs",
    "routes have no idle timeout",
    "set `timeout`, or connectionPool.tcp.idleTimeout in a DestinationRule",
  ],
  AllowEnablingPermissiveMutualTLS: [
    "unused",
    "every operator who may write policies can admit plaintext",
    NO_ACTION,
  ],
  ValidateClusters: ["unused", "`meshctl apply` warns about missing destinations", NO_ACTION],
  CacheConfig: ["unused", "agents size their token cache themselves", NO_ACTION],
  CacheDuration: ["unused", "Ironmesh refreshes keys on its own schedule", NO_ACTION],
  FetchAsynchronously: ["unused", "Ironmesh refreshes keys on its own schedule", NO_ACTION],
  ClockSkewSeconds: [
    "differs",
    "the clock skew tolerance is fixed",
    "keep the clocks synchronized",
  ],
  MaxRequestHeadersKB: PLAIN,
  MaximumRingSize: PLAIN,
  LeastRequestConfig: PLAIN,
  PadForwardPayloadHeader: PLAIN,
  SanitizeXForwardedClientCert: PLAIN,
  EnvoyListenerJSON: PLAIN,
  EnvoyClusterJSON: PLAIN,
  JWKSCluster: PLAIN,
  RetryPolicy: PLAIN,
};

/** Consul reads `PathPrefix`, `pathPrefix` and `path_prefix` as one name. */
export const fieldKey = (name: string): string => name.replaceAll("_", "").toLowerCase();

const BY_KEY = new Map(Object.entries(ADVICE).map(([name, advice]) => [fieldKey(name), advice]));

export const hasAdvice = (name: string): boolean => BY_KEY.has(fieldKey(name));

/** The advice for a field that no translator read. */
export const adviceFor = (name: string): Advice =>
  BY_KEY.get(fieldKey(name)) ?? [
    "differs",
    "the import does not know this field",
    "check its spelling, and look for its counterpart in /usr/share/doc/ironmesh/docs/reference/resources.md",
  ];
