// Lists the compiled settings that act on one recorded call, each with the evidence that a new value
// needs (ADR 131). Each function names the fields that need no successful call, and takes all others.
// A new field is therefore compared without an edit here.

import type { RequestAttributes } from "#agent/api/messages/call-record.ts";
import type { ChangedSettings, Evidence } from "#agent/api/operator/prediction.ts";
import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import { alternativesTruth, scopeTruth } from "#agent/policy/authz/partial-call.ts";
import { allEndpointsOf, type Cluster, type Endpoint } from "#agent/policy/clusters.ts";
import { findListenerSettings } from "#agent/policy/listener-settings.ts";
import type { InboundPort, LocalWorkload, RateLimit } from "#agent/policy/local-workload.ts";
import { matchesListener } from "#agent/policy/plugins.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import type { CorsPolicy, Destination, HttpRoute } from "#agent/policy/routing.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { serviceHostOf } from "#registry/catalog/draft.ts";
import type { HostReplay } from "./host-replay.ts";
import { type KnownConnection, KnownRequest } from "./known-call.ts";
import { inputOf } from "./replay-access.ts";
import type { UsedConfig } from "./replay-routes.ts";

/**
 * Part of the configuration of a call. The loss of a whole setting needs no evidence, so a list whose
 * items an app may depend on is one setting.
 */
export interface Setting extends Pick<ChangedSettings, "evidence" | "reason" | "limit"> {
  /** Only settings of the same kind are compared. */
  readonly kind: string;
  /** Such as `route default/web:api`. Any call with the same owner and change is evidence. */
  readonly owner: string;
  /** For a probe, its name. */
  readonly probe?: string;
  /** Its bounds act only on the opening of TCP connections. */
  readonly isTcpPool?: true;
  /** An upper bound has a name such as `maxX`, `xMax` or `xTimeoutMs`, and a Set lists what is allowed. */
  readonly fields: Readonly<Record<string, unknown>>;
}

/** A program that may receive the call. Two with a common key are versions of one app. */
export interface App {
  readonly name: string;
  readonly keys: readonly string[];
}

export interface CallSettings {
  readonly settings: readonly Setting[];
  readonly apps: readonly App[];
  /** The canonical hosts to which the call may be routed. */
  readonly services: readonly string[];
}

const UNLIMITED = Number.POSITIVE_INFINITY;

/** Call it right after HostReplay.route() for the same call. */
export function callSettings(
  host: HostReplay,
  connection: KnownConnection,
  request: RequestAttributes,
): CallSettings {
  const { snapshot } = host;
  const { used } = snapshot;
  const isHttp = connection.protocol === "http";
  const routes = used.flatMap((config) => ("route" in config ? config.route : []));
  const destinations = routes.flatMap((route) =>
    "action" in route ? forwardsOf(route) : route.destinations,
  );
  const clusters = [
    ...used.flatMap((config) => ("cluster" in config ? config.cluster : [])),
    ...destinations.flatMap(({ cluster, weight, rollout }) =>
      weight > 0 || destinations.length === 1 ? [cluster, rollout?.to?.cluster] : [],
    ),
  ].flatMap((index) => snapshot.clusters[index ?? -1] ?? []);
  const upstreams = [...new Set(clusters)].map((cluster) => upstreamOf(snapshot, cluster, isHttp));
  const hasOrigin = isHttp && new KnownRequest(request).mayHaveHeader("origin");
  const services = [...new Set(upstreams.flatMap((upstream) => upstream.services))];
  const called = connection.service ?? services[0] ?? `port ${connection.port}`;
  const owner = routes[0] === undefined ? `calls to ${called}` : `route ${routes[0].name}`;
  const settings = [
    ...routes.flatMap((route) =>
      "action" in route ? routeSettings(snapshot, route, hasOrigin) : [],
    ),
    ...upstreams.flatMap((upstream) => upstream.settings),
    ...used.flatMap((config) => listenerSettings(config, connection, called)),
    ...workloadSettings(host, connection, request),
    setting("none", "weights", owner, { weights: destinations.map((to) => shareOf(snapshot, to)) }),
    // The record does not show which of several routes the call takes.
    ...(routes.length > 1
      ? [setting("calls", "matches", owner, { matches: routes.map(({ matches }) => matches) })]
      : []),
    ...(isHttp
      ? [setting("calls", "mesh", "the mesh", { pathNormalization: snapshot.pathNormalization })]
      : []),
  ];
  return { settings, apps: upstreams.flatMap(({ apps }) => apps), services };
}

const setting = (evidence: Evidence, kind: string, owner: string, fields: object): Setting => ({
  evidence,
  kind,
  owner,
  fields: fields as Setting["fields"],
});

const unverifiable = (reason: string, owner: string, fields: object): Setting => ({
  ...setting("confirmation", reason, owner, fields),
  reason,
});

function omit<T extends object, Key extends keyof T>(value: T, ...keys: Key[]): Omit<T, Key> {
  const rest = { ...value };
  for (const key of keys) delete rest[key];
  return rest;
}

const forwardsOf = ({ action }: HttpRoute): readonly Destination[] =>
  action.is === "forward" ? action.destinations : [];

const shareOf = ({ clusters, rollouts }: Snapshot, { cluster, weight, rollout }: Destination) => [
  clusters[cluster ?? -1]?.name,
  weight,
  clusters[rollout?.to?.cluster ?? -1]?.name,
  rollouts?.[rollout?.at ?? -1]?.percent,
];

function routeSettings(snapshot: Snapshot, route: HttpRoute, hasOrigin: boolean): Setting[] {
  const { action } = route;
  const owner = `route ${route.name}`;
  const { cors } = action;
  const common = {
    ...omit(route, "name", "matches", "action", "statPrefix", "fallback"),
    authorizer: route.authorizer && omit(route.authorizer, "cluster", "name"),
    cors: hasOrigin ? cors : undefined,
  };
  const browser = hasOrigin
    ? [unverifiable("only a browser notices a CORS error", owner, { cors: corsGrants(cors) })]
    : [];
  if (action.is !== "forward") {
    // Replay predicts the failure of these calls.
    if (action.status >= 400) return browser;
    const reason = "the mesh cannot check the content of its own response";
    return [
      ...browser,
      setting("calls", "response", owner, { ...common, status: action.status }),
      unverifiable(reason, owner, { [action.is]: omit(action, "status", "cors") }),
    ];
  }
  const { retry, fault, rewrite, mirrors = [] } = action;
  const forward = {
    ...common,
    ...omit(action, "destinations", "retry", "fault", "mirrors", "cors"),
    rewrite: rewrite && [rewrite, rewrite.uri && route.matches[0]?.uri],
    timeoutMs: action.timeoutMs || UNLIMITED,
    perTryTimeoutMs: retry?.perTryTimeoutMs || UNLIMITED,
  };
  return [
    ...browser,
    ...action.destinations.map(({ headers, ...destination }) =>
      setting("calls", "route", owner, {
        ...forward,
        ...omit(destination, "cluster", "weight", "rollout"),
        destinationHeaders: headers,
      }),
    ),
    ...(fault?.delay ? [setting("calls", "delay", owner, { delay: fault.delay })] : []),
    setting("none", "retries", owner, {
      retry: retry && omit(retry, "perTryTimeoutMs"),
      mirrors: mirrors.map(({ cluster = -1, percent }) => [
        snapshot.clusters[cluster]?.name,
        percent,
      ]),
    }),
  ];
}

const corsGrants = (cors: CorsPolicy | undefined): ReadonlySet<string> =>
  new Set(
    cors && [
      ...cors.origins.map((origin) => JSON.stringify(origin)),
      ...(["methods", "headers", "exposed"] as const).flatMap((list) =>
        cors[list].split(",").flatMap((name) => (name.trim() ? `${list} ${name.trim()}` : [])),
      ),
      ...(cors.credentials ? ["credentials"] : []),
    ],
  );

/** A cluster belongs to one snapshot, and may have thousands of endpoints. */
const upstreams = {
  http: new WeakMap<Cluster, CallSettings>(),
  opaque: new WeakMap<Cluster, CallSettings>(),
};

function upstreamOf(snapshot: Snapshot, cluster: Cluster, isHttp: boolean): CallSettings {
  const cache = upstreams[isHttp ? "http" : "opaque"];
  return cache.getOrInsertComputed(cluster, () => {
    const service = snapshot.services[cluster.service]?.host;
    const called = service ?? `port ${cluster.port}`;
    const owner = `calls to ${called}`;
    const endpoints = allEndpointsOf(cluster).flatMap((index) => snapshot.endpoints[index] ?? []);
    return {
      settings: [
        ...clusterSettings(cluster, owner, isHttp),
        setting("none", "endpoints", owner, {
          endpoints: endpoints.map(({ id, weight }) => `${id} ${weight}`).join(),
        }),
        ...distinct(endpoints.map(transportOf)).map((fields) =>
          setting("calls", "endpoint", owner, fields),
        ),
      ],
      apps: distinct(endpoints.map((endpoint) => appOf(endpoint, called))),
      services: service === undefined ? [] : [service],
    };
  });
}

const distinct = <T>(items: readonly T[]): T[] => [
  ...new Map(items.map((item) => [JSON.stringify(item), item])).values(),
];

/** Another host of the same Workload is no new setting, but another address without an agent is. */
const transportOf = ({ port, address, host, mesh, lookup }: Endpoint) => ({
  targetPort: port,
  address: host === undefined ? address : undefined,
  resolution: lookup?.takes,
  mtls: mesh && omit(mesh, "serverName", "identity", "tunnelTo"),
});

function appOf({ namespace, workload, labels, mesh, host }: Endpoint, service: string): App {
  const name = host === undefined ? service : `${namespace}/${workload}`;
  const label = labels["app.kubernetes.io/name"] ?? labels["app"];
  return { name, keys: [name, mesh?.identity ?? name, label ? `app ${namespace}/${label}` : name] };
}

function clusterSettings(cluster: Cluster, owner: string, isHttp: boolean): Setting[] {
  const { balancer, hashBy, locality, warmup, hashTableSize, outlier, limits, ...others } = cluster;
  const { keepalive, maxRetries, retryBudget, tcpIdleTimeoutMs, maxConnectionMs, ...pool } = limits;
  const balancing = setting("none", "balancing", owner, {
    ...{ balancer, hashBy, locality, warmup, hashTableSize, outlier },
    ...{ keepalive, maxRetries, retryBudget },
  });
  const rest = {
    ...omit(others, "name", "service", "port", "subset", "endpoints", "unreadyEndpoints", "slots"),
    ...omit(pool, "isConnectTimeoutSet"),
  };
  if (isHttp) {
    const fields = { ...rest, maxConnectionMs: maxConnectionMs || UNLIMITED };
    return [balancing, setting("calls", "cluster", owner, fields)];
  }
  const opaque = omit(
    rest,
    ...(["http2", "wireProtocol", "idleTimeoutMs", "maxRequestsPerConnection"] as const),
    ...(["maxRequests", "maxPendingRequests", "preamble"] as const),
  );
  return [
    balancing,
    { ...setting("calls", "cluster", owner, opaque), isTcpPool: true },
    unverifiable("the mesh cannot see whether a TCP server accepts the new first bytes", owner, {
      preamble: rest.preamble,
      tls: rest.tls !== undefined,
    }),
    lifetime(owner, tcpIdleTimeoutMs, maxConnectionMs),
  ];
}

const lifetime = (owner: string, idleMs: number | undefined, totalMs: number | undefined) =>
  unverifiable("it may close open connections long after the stages", owner, {
    tcpIdleTimeoutMs: idleMs || UNLIMITED,
    maxConnectionMs: totalMs || UNLIMITED,
  });

function listenerSettings(
  config: UsedConfig,
  { workload, port }: KnownConnection,
  called: string,
): Setting[] {
  if ("servicePort" in config) {
    const { protocol, wireProtocol, takesGrpcWeb, isTls } = config.servicePort;
    const fields = { protocol, wireProtocol, takesGrpcWeb, isTls };
    return [setting("calls", "service port", `calls to ${called}`, fields)];
  }
  const owner = `port ${port} of gateway ${workload}`;
  if ("terms" in config) return [setting("handshakes", "tls", owner, config.terms ?? {})];
  return "virtualHost" in config
    ? [setting("calls", "virtual host", owner, { httpsRedirect: config.virtualHost.wantsHttps })]
    : [];
}

const LISTENERS = { inbound: "INBOUND", outbound: "OUTBOUND", gateway: "GATEWAY" } as const;

function workloadSettings(
  host: HostReplay,
  connection: KnownConnection,
  request: RequestAttributes,
): Setting[] {
  const workload = host.workload(connection);
  const called = host.calledPort(connection);
  if (workload === undefined || (called === undefined && connection.side !== "outbound")) return [];
  const { side, port, serverName, service = "" } = connection;
  const owner = `workload ${connection.workload}`;
  const input = called && inputOf(called, connection, request);
  const applies = (scope: PolicyScope = {}, to: readonly OperationMatch[] = []): boolean =>
    input === undefined ||
    (scopeTruth(scope, input) !== false && alternativesTruth(to, input) !== false);
  const listener = findListenerSettings(
    workload,
    LISTENERS[side],
    input?.destination ?? { port },
    serverName,
  );
  const limits = (workload.rateLimits ?? []).filter(
    ({ isDryRun, outboundHosts, to }) =>
      !isDryRun &&
      (side === "outbound" ? outboundHosts?.includes(service) : outboundHosts === undefined) &&
      applies({}, to),
  );
  const common = [
    setting("calls", "process", owner, { process: workload.selector }),
    ...limits.map(rateLimitSetting),
    ...(called ? portSettings(called.port, owner) : []),
    ...(called ? probeSettings(workload, service) : []),
  ];
  if (connection.protocol !== "http")
    return [...common, lifetime(owner, listener?.tcpIdleTimeoutMs, listener?.connectionMsMax)];
  const plugins = (workload.plugins ?? [])
    .filter((plugin) => matchesListener(plugin, side, port) && applies(plugin.scope))
    .map((plugin) => omit(plugin, "name", "revision", "match", "scope"));
  return [
    ...common,
    setting("calls", "listener", owner, omit(listener ?? {}, "tcpIdleTimeoutMs")),
    setting("calls", "plug-ins", owner, { plugins }),
    ...(called ? filterSettings(workload, owner, request, applies) : []),
  ];
}

/** The probe that decides the called service's endpoint. */
function probeSettings({ probes = [], namespace }: LocalWorkload, called: string): Setting[] {
  const probe = probes.findLast(
    ({ service }) => service === undefined || serviceHostOf(service, namespace) === called,
  );
  if (probe === undefined) return [];
  return [
    { ...setting("probe", "probe", `workload ${probe.name}`, probe.spec), probe: probe.name },
  ];
}

function rateLimitSetting({ name, requests, perMs, burst, ...limit }: RateLimit): Setting {
  const perSecond = (1_000 * requests) / perMs;
  const fields = { ...omit(limit, "slot", "to"), perSecondMax: perSecond, burstMax: burst };
  return {
    ...setting("calls", "rate limit", `rate limit ${name}`, fields),
    limit: { perSecond, isMeshWide: limit.mesh !== undefined },
  };
}

/** Replay predicts the effects of the mTLS mode and of the exports to partners. */
const portSettings = ({ pool, ...port }: InboundPort, owner: string): Setting[] => [
  setting("calls", "port", owner, {
    ...omit(port, "mtls", "mtlsBy", "services", "exports", "isExported", "isOpenWhileDown"),
    ...(pool && { ...omit(pool, "slots", "endpoint", "limits"), ...pool.limits }),
  }),
];

type Filter = {
  readonly name?: string;
  readonly scope?: PolicyScope;
  readonly to?: readonly OperationMatch[];
};

/** The settings of the HTTP filters of a called port. Replay compares the policies and JWT rules. */
function filterSettings(
  workload: LocalWorkload,
  owner: string,
  { method }: RequestAttributes,
  applies: (scope?: PolicyScope, to?: readonly OperationMatch[]) => boolean,
): Setting[] {
  const { authorization, oidc = [], bodyLimits = [], concurrencyLimit, ...rest } = workload;
  const filters: Record<string, readonly Filter[] | undefined> = omit(
    rest,
    ...([
      "name",
      "namespace",
      "identity",
      "serviceAccount",
      "labels",
      "selector",
      "task",
      "isClosed",
    ] as const),
    ...(["outboundPort", "ports", "dynamicPorts", "mtlsByPort", "listeners", "hides"] as const),
    ...(["outboundPolicy", "workloadApi", "isDrained", "probes", "telemetry"] as const),
    ...(["tokenRules", "rateLimits", "plugins", "listenerPolicies"] as const),
  );
  const active = Object.entries(filters).flatMap(([kind, items = []]) => {
    const used = items.filter(({ scope, to }) => applies(scope, to));
    return used.length === 0 ? [] : [[kind, used.map((item) => omit(item, "name", "scope", "to"))]];
  });
  const providers = authorization.extAuthz?.map(({ provider }) => provider);
  const hasBody = method !== "GET" && method !== "HEAD";
  return [
    setting("calls", "filters", owner, { ...Object.fromEntries(active), providers }),
    ...oidc
      .filter((login) => applies(login, login.to))
      .map((login) =>
        unverifiable("only a user's login tests it", `login ${login.name}`, {
          settings: omit(login, "name", "to", "ports", "services", "clients"),
        }),
      ),
    ...bodyLimits.flatMap(({ name, scope, rules }) =>
      rules
        .filter(({ to, bytesMax }) => hasBody && bytesMax !== undefined && applies(scope, to))
        .map(({ bytesMax }) => setting("calls", "body limit", `body limit ${name}`, { bytesMax })),
    ),
    ...(concurrencyLimit
      ? [
          setting("calls", "concurrency limit", `concurrency limit ${concurrencyLimit.name}`, {
            ...omit(concurrencyLimit, "name", "slot", "callerSlots", "queueRequests", "queueMs"),
            queueRequestsMax: concurrencyLimit.queueRequests,
            queueTimeoutMs: concurrencyLimit.queueMs,
          }),
        ]
      : []),
  ];
}
