// Generates VirtualServices and DestinationRules for clients inside the mesh, and gateway routes in
// the same form.
import { type Chains, type Route, servicesIn, type Target } from "./chains.ts";
import type { Fields } from "./consul/fields.ts";
import type { Defaults } from "./defaults.ts";
import { type Draft, durationText, filled, sorted } from "./draft.ts";
import type { External } from "./external.ts";
import { ANY_SERVICE, type Intentions } from "./intentions.ts";
import { NO_ACTION } from "./losses.ts";
import { readLimits, type UpstreamLimits } from "./resolvers.ts";

/** No service has this host (RFC 6761 6.4), so calls to it fail. */
const NOWHERE = { host: "refused.invalid" };
const CONNECT_TIMEOUT_MS = 5_000;
/** Consul's weights are hundredths of a percent. */
const WEIGHTS = 10_000;
/**
 * The port of a virtual name without instances. Services that the mesh discovers in Consul have it
 * too.
 */
const VIRTUAL_PORT = 80;

export interface Traffic {
  readonly draft: Draft;
  readonly defaults: Defaults;
  readonly chains: Chains;
  readonly intentions: Intentions;
  readonly externals: ReadonlyMap<string, External>;
}

export const isHttp = ({ defaults, chains }: Traffic, service: string): boolean =>
  (defaults.protocolOf(service) ?? "tcp") !== "tcp" || chains.needsHttp(service);

/**
 * The `route` of a VirtualService. `caller` is undefined for a route that applies to all clients.
 */
export function destinationsOf(
  { draft, externals }: Traffic,
  targets: readonly Target[],
  caller: string | undefined,
): object[] {
  return targets.map(({ service, subset, share, headers }) => {
    const { hosts, callers } = externals.get(service ?? "") ?? {};
    const isRefused = callers !== undefined && (caller === undefined || !callers.includes(caller));
    const destination =
      service === undefined || isRefused
        ? NOWHERE
        : { host: hosts?.[0] ?? draft.hostOf(service), subset: subset || undefined };
    const weight = targets.length === 1 ? undefined : Math.max(1, Math.round(share * WEIGHTS));
    return { destination, weight, headers };
  });
}

/** One item of a VirtualService's `http`. `from` is added to its match. */
export function httpRouteOf(
  traffic: Traffic,
  { match, targets, ...action }: Route,
  caller: string | undefined,
  from: object = {},
): object {
  const matched = filled({ ...match, ...from });
  const head = { match: matched && [matched] };
  if (targets.length === 0) return { ...head, directResponse: { status: 403 } };
  return { ...head, route: destinationsOf(traffic, targets, caller), ...action };
}

export function writeRoutes(traffic: Traffic): void {
  const { draft, chains, externals } = traffic;
  for (const service of sorted([...chains.services(), ...externals.keys()])) {
    const routes = chains.routesOf(service);
    const external = externals.get(service);
    for (const [i, host] of (external?.hosts ?? [draft.hostOf(service)]).entries()) {
      const name = draft.titleOf(service, ...(i === 0 ? [] : [i]));
      // Each address of a Destination is a host that routes to itself.
      const own = external && new Map(externals).set(service, { ...external, hosts: [host] });
      writeHost({ ...traffic, externals: own ?? externals }, { service, host, name }, routes);
    }
    writeVirtualName(traffic, service, routes);
  }
  for (const [caller, entry] of draft.entries.of("service-defaults"))
    writeLimits(traffic, caller, upstreamLimitsOf(traffic, caller, entry.child("UpstreamConfig")));
}

function writeHost(
  traffic: Traffic,
  { service, host, name }: Readonly<Record<"service" | "host" | "name", string>>,
  routes: readonly Route[],
): void {
  const { draft, chains, externals } = traffic;
  const rules = rulesOf(traffic, service, routes);
  if (rules !== undefined) draft.add("VirtualService", name, { hosts: [host], ...rules });
  if (chains.resolvers.has(service) || externals.get(service)?.tls !== undefined)
    draft.add("DestinationRule", name, { host, ...destinationRuleOf(traffic, service, {}) });
}

/** Returns undefined if all calls go to the service itself, so that no VirtualService is needed. */
function rulesOf(traffic: Traffic, service: string, routes: readonly Route[]): object | undefined {
  const { draft, chains, externals } = traffic;
  const targets = routes.flatMap((route) => route.targets);
  const lists = targets.map((one) => externals.get(one.service ?? "")?.callers);
  const isPlain = targets.every((one) => one.service === service && one.subset === "");
  const hasTimeout = Boolean(chains.resolvers.get(service)?.requestTimeoutMs);
  if (isPlain && !hasTimeout && !chains.needsHttp(service) && lists.every((one) => !one))
    return undefined;
  // Permitted clients of external services get their own routes, before those for all clients.
  const callers = [...sorted(lists.flatMap((one) => one ?? [])), undefined];
  const from = (caller: string | undefined): object =>
    caller === undefined
      ? {}
      : { sourceNamespace: draft.options.namespace, sourceLabels: draft.labelsOf(caller) };
  const http = callers.flatMap((caller) =>
    routes.map((route) => httpRouteOf(traffic, route, caller, from(caller))),
  );
  const last = (routes.at(-1)?.targets ?? []).map((one) => ({ ...one, headers: undefined }));
  const tcp = callers.map((caller) => ({
    match: caller === undefined ? undefined : [from(caller)],
    route: destinationsOf(traffic, last, caller),
  }));
  // A port without a declared protocol may carry either, and a restriction must hold for both.
  const isOnlyHttp = isHttp(traffic, service) && lists.every((one) => !one);
  const opaque = http.map((route) => ({ ...route, timeout: undefined }));
  return { http: isHttp(traffic, service) ? http : opaque, tcp: isOnlyHttp ? undefined : tcp };
}

/** Everything except `host`. Spells out Consul's defaults, because ours differ. */
function destinationRuleOf(traffic: Traffic, service: string, limits: UpstreamLimits): object {
  const resolver = traffic.chains.resolvers.get(service);
  const connectMs = limits.connectTimeoutMs || resolver?.connectTimeoutMs || CONNECT_TIMEOUT_MS;
  return {
    trafficPolicy: {
      loadBalancer: resolver?.loadBalancer ?? { simple: "ROUND_ROBIN" },
      connectionPool: {
        tcp: { connectTimeout: durationText(connectMs), maxConnections: limits.maxConnections },
        http: filled({
          http1MaxPendingRequests: limits.maxPending,
          http2MaxRequests: limits.maxRequests,
        }),
      },
      outlierDetection: limits.outlierDetection,
      tls: traffic.externals.get(service)?.tls,
    },
    subsets: filled(resolver?.subsets ?? []),
  };
}

/**
 * A rule with a workloadSelector replaces the public rules for its clients, so it repeats the
 * service's own settings.
 */
export function writeLimits(
  traffic: Traffic,
  caller: string,
  limits: ReadonlyMap<string, UpstreamLimits>,
): void {
  const { draft, externals } = traffic;
  for (const [service, own] of limits) {
    if (filled(own) === undefined) continue;
    draft.add("DestinationRule", draft.titleOf(service, "from", draft.nameOf(caller)), {
      host: externals.get(service)?.hosts[0] ?? draft.hostOf(service),
      workloadSelector: { matchLabels: draft.labelsOf(caller) },
      ...destinationRuleOf(traffic, service, own),
    });
  }
}

/** UpstreamConfig is in the client's entry, and limits its calls to other services. */
function upstreamLimitsOf(
  { draft, chains, intentions }: Traffic,
  caller: string,
  config: Fields,
): ReadonlyMap<string, UpstreamLimits> {
  const common = readLimits(config.child("Defaults"), config.child("Defaults").child("Limits"));
  const limits = new Map<string, UpstreamLimits>();
  const set = (upstream: string, own: UpstreamLimits): void => {
    for (const service of servicesIn(chains.routesOf(upstream)))
      limits.set(service, { ...common, ...own });
  };
  if (filled(common) !== undefined) {
    const registered = draft.input.catalog?.get(caller)?.upstreams ?? [];
    const known = [
      ...registered.filter(({ isQuery }) => !isQuery).map(({ name }) => name),
      ...intentions
        .destinations()
        .filter((one) => intentions.deciding(caller, one)?.source === caller),
    ];
    for (const name of known.filter((one) => one !== ANY_SERVICE)) set(name, {});
    config.report("Defaults", [
      "differs",
      "the limits apply only to upstreams that an override, a registration or an intention names",
      "add an override for each other upstream",
    ]);
  }
  for (const override of config.children("Overrides")) {
    const name = override.text("Name") || override.fail("Name", "is missing");
    const own = readLimits(override, override.child("Limits"));
    if (draft.entries.isLocal(override)) set(name, own);
    else override.lose("", ["unused", "the upstream is not imported", NO_ACTION]);
  }
  return limits;
}

/** A name that only routes to other services needs a ServiceEntry, or it has no address. */
function writeVirtualName(traffic: Traffic, service: string, routes: readonly Route[]): void {
  const { draft, externals } = traffic;
  const { catalog } = draft.input;
  const targets = servicesIn(routes);
  const isReal = catalog?.has(service) ?? targets.includes(service);
  if (isReal || externals.has(service) || targets.every((one) => one === service)) return;
  const numbers = targets.flatMap((one) => catalog?.get(one)?.ports ?? []);
  const declared = traffic.defaults.protocolOf(service)?.toUpperCase();
  const protocol = declared ?? (isHttp(traffic, service) ? "HTTP" : "TCP");
  const ports = [...new Set([VIRTUAL_PORT, ...numbers])].sort((a, b) => a - b).slice(0, 32);
  draft.add("ServiceEntry", draft.titleOf(service), {
    hosts: [draft.hostOf(service)],
    location: "MESH_INTERNAL",
    resolution: "STATIC",
    ports: ports.map((number) => ({ number, name: `port-${number}`, protocol })),
  });
  draft.report(`service/${service}`, [
    "todo",
    "the name leads only to other services, so a ServiceEntry gives it an address",
    `call it at ${draft.hostOf(service)}:${ports.join(" or :")}; delete the ServiceEntry if the service has instances`,
  ]);
}
