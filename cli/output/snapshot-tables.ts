// Formats a snapshot (agent/policy/snapshot.ts) as the tables of `meshctl config`.

import type { DnsNameStatus } from "#agent/api/session/admin.ts";
import type {
  Authorization,
  AuthorizationRule,
  AuthorizationRules,
} from "#agent/policy/authorization-rules.ts";
import type { GatewayHttp, GatewayTcp } from "#agent/policy/gateway-ports.ts";
import { checkStateOf, type FailingByCheck } from "#agent/policy/health-checks.ts";
import type { FilterConfig, LocalWorkload, RateLimit } from "#agent/policy/local-workload.ts";
import { rateText } from "#agent/policy/lookup/rate-limits.ts";
import type {
  ClaimMatch,
  Destination,
  HttpMatch,
  HttpRoute,
  StringMatch,
} from "#agent/policy/routing.ts";
import type { PortView, ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { shortDuration, type Table } from "./output.ts";

export function servicesTable({ services }: Snapshot): Table {
  return {
    columns: ["service", "virtual ip", "ports", "names"],
    rows: services.map((service) => [
      service.host,
      [service.vip4, service.vip6].filter((vip) => vip !== undefined).join(" ") ||
        (service.instances === undefined ? "-" : "headless"),
      service.ports.map(({ port, protocol }) => `${port}/${protocol}`).join(" "),
      service.names.slice(1).join(" "),
    ]),
    empty: "no services: apply a Workload or a ServiceEntry",
  };
}

export function routesTable(snapshot: Snapshot): Table {
  const within = snapshot.services.flatMap(({ host, ports }) =>
    ports.flatMap((port) => {
      const common = viewRows(port, port, snapshot);
      const own = Object.entries(port.inNamespace ?? {}).flatMap(([client, view]) => {
        const rows = viewRows(port, view, snapshot);
        return `${rows}` === `${common}`
          ? []
          : rows.map((row) => [`${host}:${port.port} from ${client}`, ...row]);
      });
      return [...common.map((row) => [`${host}:${port.port}`, ...row]), ...own];
    }),
  );
  const rows = [...within, ...gatewayRows(snapshot)];
  return { columns: ["service", "route", "match", "action"], rows, empty: "no routes" };
}

const viewRows = ({ protocol }: ServicePort, view: PortView, snapshot: Snapshot): string[][] => [
  ...(protocol === "tcp" ? [] : view.httpRoutes).map((route) => [
    route.name,
    route.matches.map(matchText).join(" or ") || "everything",
    actionText(route, snapshot),
  ]),
  ...(protocol === "http" ? [] : view.tcpRoutes).map((route) => [
    route.name,
    "connections",
    destinationsText(route.destinations, snapshot),
  ]),
  ...(view.tlsRoutes ?? []).map((route) => [
    route.name,
    `sni ${route.matches.flatMap(({ serverNames }) => serverNames ?? []).join(" or ")}`,
    destinationsText(route.destinations, snapshot),
  ]),
];

/** Rows for the gateway ports that this host's agent serves, by virtual host. */
const gatewayRows = (snapshot: Snapshot): string[][] => [
  ...(snapshot.gateways ?? []).flatMap(({ at, serves }) => {
    const port = `gateway :${at.appPort}`;
    if (serves.is !== "tls") return servedRows(serves, port, "", snapshot);
    return serves.servers.flatMap(({ serverNames, terms, serves: within }) => {
      const tls = `${terms === undefined ? "tls" : "TLS ended"} for ${serverNames.join(", ")}; `;
      return servedRows(within, port, tls, snapshot);
    });
  }),
  ...(snapshot.udpGateways ?? []).flatMap(({ at, routes }) =>
    routes.map(({ name, destinations }) => [
      `gateway :${at.appPort}/udp`,
      name,
      "datagrams",
      destinationsText(destinations, snapshot),
    ]),
  ),
];

function servedRows(
  serves: GatewayHttp | GatewayTcp,
  port: string,
  by: string,
  snapshot: Snapshot,
): string[][] {
  if (serves.is === "tcp")
    return serves.routes.map(({ name, destinations }) => [
      port,
      name,
      `${by}connections`,
      destinationsText(destinations, snapshot),
    ]);
  return serves.hosts.flatMap(({ names, routes, wantsHttps }) => {
    const hosts = `${by}${names.join(", ")}`;
    if (wantsHttps) return [[port, "-", hosts, "301 to https"]];
    return routes.map((route) => [
      port,
      route.name,
      `${hosts}: ${route.matches.map(matchText).join(" or ") || "everything"}`,
      actionText(route, snapshot),
    ]);
  });
}

export function endpointsTable(
  { clusters, endpoints, failing = {} }: Snapshot,
  names: readonly DnsNameStatus[],
): Table {
  const byName = new Map(names.map((one) => [one.name, one]));
  const rows = clusters.flatMap((cluster) =>
    cluster.endpoints.length === 0
      ? [[cluster.name, cluster.balancer, noneText(cluster), "", ""]]
      : cluster.endpoints.flatMap((index) => {
          const endpoint = endpoints[index];
          if (endpoint === undefined) return [[cluster.name, cluster.balancer, "?", "", ""]];
          const by = transportText(endpoint.mesh);
          return addressesOf(endpoint, byName.get(endpoint.address), failing).map((address) => [
            cluster.name,
            cluster.balancer,
            address,
            String(endpoint.weight),
            by,
          ]);
        }),
  );
  return {
    columns: ["cluster", "balancer", "endpoint", "weight", "dialled by"],
    rows,
    empty: "no endpoints",
  };
}

function transportText(mesh: Snapshot["endpoints"][number]["mesh"]): string {
  if (mesh === undefined) return "plaintext";
  const gateways = mesh.gateways?.map(({ address, port }) => `${bracketed(address)}:${port}`) ?? [];
  // A partner's address may be that of its host.
  const by = mesh.partner === undefined ? "by gateway" : "through";
  const way = gateways.length === 0 ? "" : `, ${by} ${gateways.join(" or ")}`;
  return `mTLS ${mesh.identity}${way}`;
}

/** The endpoint's address. For a host name, each resolved address with its age and resolver. */
function addressesOf(
  { id, address, port, lookup, healthCheck, mesh }: Snapshot["endpoints"][number],
  known: DnsNameStatus | undefined,
  failing: FailingByCheck,
): string[] {
  const health = (ip: string): string => {
    const state = checkStateOf({ address: ip, healthCheck, mesh }, failing);
    if (state === "passing") return "";
    return ` ${state === "failing" ? "fails" : "awaits"} HealthCheck ${healthCheck?.name}`;
  };
  if (lookup === undefined) return [`${id}${health(address)}`];
  if (known?.isUsed !== true) return [`${id} (not looked up: unused on this host)`];
  const { addresses, first, failure, ageSeconds, ttlSeconds, resolver, refused } = known;
  const used = lookup.takes === "all" ? addresses : first === undefined ? [] : [first];
  const freshness =
    ageSeconds === undefined
      ? []
      : [
          `${shortDuration(ageSeconds * 1_000)} old, for ${shortDuration((ttlSeconds ?? 0) * 1_000)}, from ${resolver}`,
        ];
  const details = [
    ...freshness,
    ...(failure === undefined ? [] : [`${ageSeconds === undefined ? "" : "stale: "}${failure}`]),
    ...(refused.length === 0 ? [] : [`not dialled: ${refused.join(", ")}`]),
  ];
  const of = `${id}: ${details.join("; ") || "being looked up"}`;
  return used.length === 0
    ? [`none (${of})`]
    : used.map((ip) => `${bracketed(ip)}:${port}${health(ip)} (${of})`);
}
const bracketed = (ip: string): string => (ip.includes(":") ? `[${ip}]` : ip);

const noneText = ({ isOriginalDst }: Snapshot["clusters"][number]): string =>
  isOriginalDst === true ? "where the client was going" : "none";

export function policiesTable({ workloads }: Snapshot): Table {
  return {
    columns: ["workload", "port", "mtls", "policy", "rule"],
    rows: workloads.flatMap(workloadRows),
    empty: "no workload is declared for this host",
  };
}

function workloadRows(workload: LocalWorkload): string[][] {
  const name = `${workload.namespace}/${workload.name}`;
  const ports = workload.ports.map((p) => [name, String(p.appPort), p.mtls, "", ""]);
  const rules = [
    ...authorizationRows(workload.authorization),
    ...(workload.oidc ?? []).map(({ name, to, issuer }) => [
      name,
      `login at ${issuer}: ${ruleText({ from: [], to, when: [] })}`,
    ]),
    ...(workload.plugins ?? []).map(({ name, phase, match }) => [
      name,
      `plug-in in the phase ${phase}: ${match.map(({ listener, ports = [] }) => [listener, ...ports].join(" ")).join(", ")}`,
    ]),
    ...(workload.listenerPolicies ?? []).map(({ name, listeners }) => [
      name,
      `listener settings: ${listeners.join(", ").toLowerCase()}`,
    ]),
    ...(workload.compression ?? []).map(({ name, encodings }) => [
      name,
      `compression: ${encodings.map((encoding) => encoding.name).join(", ") || "off"}`,
    ]),
    ...(workload.rateLimits ?? []).map((limit) => [limit.name, limitText(limit)]),
    ...(workload.bodyLimits ?? []).flatMap((limit) =>
      limit.rules.map(({ to, bytesMax = "unlimited" }) => [
        limit.name,
        `bodies of ${bytesMax} bytes: ${ruleText({ from: [], to, when: [] })}`,
      ]),
    ),
    ...(workload.errorPages ?? []).map(({ name, to, statuses, contentType }) => [
      name,
      `page for ${statuses.join(", ")} as ${contentType}: ${ruleText({ from: [], to, when: [] })}`,
    ]),
    ...(workload.externalRateLimits ?? []).map(({ name, provider, domain }) => [
      name,
      `domain ${domain} of the rate limit service ${provider.name}`,
    ]),
    ...[workload.concurrencyLimit ?? []].flat().map((limit) => [limit.name, sharesText(limit)]),
  ];
  return [...ports, ...rules.map(([policy = "", text = ""]) => [name, "", "", policy, text])];
}

function authorizationRows(authorization: Authorization): string[][] {
  const { extAuthz = [], deny, allow, audit = [], dryRun } = authorization;
  const rowsOf = (word: string, policies: Authorization["allow"]): string[][] =>
    policies.flatMap(({ policy, rules }) =>
      rules.length === 0
        ? [[policy, `${word} no requests`]]
        : rules.map((rule) => [policy, `${word} ${ruleText(rule)}`]),
    );
  const isTried = ({ policy }: AuthorizationRules): boolean =>
    ![...deny, ...allow].some((one) => one.policy === policy);
  return [
    ...extAuthz.flatMap(({ provider, policies }) =>
      rowsOf(`ext_authz ${provider.name}:`, policies),
    ),
    ...(deny.length + allow.length === 0 ? [["none", "allow all requests"]] : []),
    ...rowsOf("deny", deny),
    ...rowsOf("allow", allow),
    ...rowsOf("log", audit),
    ...rowsOf("dry run: deny", dryRun?.deny.filter(isTried) ?? []),
    ...rowsOf("dry run: allow", dryRun?.allow.filter(isTried) ?? []),
  ];
}

const sharesText = ({
  maxRequests,
  queueRequests,
  queueMs,
}: FilterConfig<"concurrencyLimit">): string =>
  `callers share ${maxRequests ?? "as many"} requests at once${maxRequests === undefined ? " as measured" : ""}; ${queueRequests} of each may wait ${queueMs} ms`;

function limitText(limit: RateLimit): string {
  const { to, outboundHosts, byIdentity, byAddress, byClaim, byHeader } = limit;
  const by = [
    byIdentity ? "identity" : "",
    byAddress === true ? "client address" : "",
    byClaim === undefined ? "" : `claim ${byClaim.join(".")}`,
    byHeader === undefined ? "" : `header ${byHeader}`,
  ];
  const parts = [
    `at most ${rateText(limit)}`,
    outboundHosts === undefined ? "" : `outbound to ${outboundHosts.join(", ")}`,
    to.length === 0 ? "" : `to ${to.map(fieldsText).join(" or ")}`,
    limit.when === undefined ? "" : `when ${limit.when.map(fieldsText).join(" and ")}`,
    by.join("") === "" ? "" : `for each ${by.filter((one) => one !== "").join(" and ")}`,
  ];
  return parts.filter((part) => part !== "").join(" ");
}

function ruleText({ from, to, when }: AuthorizationRule): string {
  const parts = [
    from.length === 0 ? "any client" : `from ${from.map(fieldsText).join(" or ")}`,
    to.length === 0 ? "" : `to ${to.map(fieldsText).join(" or ")}`,
    when.length === 0 ? "" : `when ${when.map(fieldsText).join(" and ")}`,
  ];
  return parts.filter((part) => part !== "").join(" ");
}

/** `principals a, b; methods GET` */
const fieldsText = (match: object): string =>
  Object.entries(match)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name} ${Array.isArray(value) ? value.join(", ") : keyText(value)}`)
    .join("; ");

const keyText = (value: unknown): string =>
  typeof value === "object" && value !== null ? Object.values(value).join(" ") : String(value);

const claimText = ({ path }: ClaimMatch): string => `claim ${path.join(".")}`;

function matchText(match: HttpMatch): string {
  const parts = [
    valueText("uri", match.uri),
    valueText("method", match.method),
    valueText("scheme", match.scheme),
    valueText("authority", match.authority),
    ...(match.headers ?? []).map((h) => valueText(h.name, h.match)),
    ...(match.withoutHeaders ?? []).map((h) => `not ${valueText(h.name, h.match)}`),
    ...(match.queryParams ?? []).map((q) => valueText(`?${q.name}`, q.match)),
    ...(match.claims ?? []).map((c) => valueText(claimText(c), c.match)),
    ...(match.withoutClaims ?? []).map((c) => `not ${valueText(claimText(c), c.match)}`),
    match.port === undefined ? "" : `port ${match.port}`,
    match.sourceLabels === undefined ? "" : `caller ${fieldsText(match.sourceLabels)}`,
    match.sourceNamespace === undefined ? "" : `caller in ${match.sourceNamespace}`,
  ];
  return parts.filter((part) => part !== "").join(", ") || "everything";
}

function valueText(name: string, match: StringMatch | undefined): string {
  if (match === undefined) return "";
  switch (match.is) {
    case "exact":
      return `${name}=${match.value}`;
    case "prefix":
      return `${name}=${match.value}*`;
    case "regex":
      return `${name}~${match.value}`;
    case "present":
      return name;
  }
}

function actionText({ action }: HttpRoute, snapshot: Snapshot): string {
  switch (action.is) {
    case "redirect":
      return `${action.status} to ${action.scheme ?? ""}${action.authority ?? ""}${action.uri ?? ""}`;
    case "direct":
      return `direct response ${action.status}`;
    case "forward":
      return [
        destinationsText(action.destinations, snapshot),
        ...(action.mirrors ?? []).map(
          ({ cluster, percent }) => `copy of ${percent}% to ${clusterText(cluster, snapshot)}`,
        ),
      ].join("; ");
  }
}

const clusterText = (cluster: number | undefined, { clusters }: Snapshot): string =>
  cluster === undefined ? "NOWHERE" : (clusters[cluster]?.name ?? "?");

function destinationsText(destinations: readonly Destination[], snapshot: Snapshot): string {
  const { rollouts = [] } = snapshot;
  const total = destinations.reduce((sum, d) => sum + d.weight, 0);
  const isSole = destinations.length === 1;
  const shares = destinations.flatMap((one) => {
    const rollout = rollouts[one.rollout?.at ?? -1];
    const next = one.rollout?.to;
    if (rollout === undefined || next === undefined) return { ...one, why: "" };
    const part = (one.weight * rollout.percent) / 100;
    const why = ` by Rollout ${rollout.name}`;
    return [
      { ...one, weight: one.weight - part, why: "" },
      { ...next, weight: part, why },
    ];
  });
  return shares
    .filter(({ weight }) => isSole || weight > 0 || rollouts.length === 0)
    .map(({ cluster, weight, why }) => {
      const name = clusterText(cluster, snapshot);
      return shares.length === 1 ? name : `${percent(weight, total)} ${name}${why}`;
    })
    .join(", ");
}

const percent = (weight: number, total: number): string =>
  `${total === 0 ? 0 : Math.round((weight / total) * 1000) / 10}%`;
