// Translates the `match` of a patch: the workloads and the requests that it applies to.
import { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { SpecOfKind } from "#agent/api/resource.ts";
import type { Advice } from "#cli/import/losses.ts";
import { type Draft, distinct } from "./draft.ts";
import { headerIn, readPatterns } from "./matchers.ts";
import { ADD_RESOURCES, type Patch, ROUTE_LEVELS, Untranslatable, unsupported } from "./patch.ts";
import { ALL, and, firstMatches, includes, not, type Requests, where } from "./requests.ts";
import { commonLabels, isOtherGateway, portsOf } from "./workloads.ts";

/** The `selector` or `targetRefs` of a resource for the patch's workloads. */
function readTarget(patch: Patch, draft: Draft) {
  const { labels, targetRefs } = patch.filter;
  if (patch.context !== "GATEWAY" || (labels ?? targetRefs) !== undefined)
    return { selector: labels && { matchLabels: labels }, targetRefs };
  const matchLabels = commonLabels(patch.workloads, patch.filter.namespace, draft);
  const wanted = matchLabels ?? { istio: "ingressgateway" };
  draft.report(patch, [
    matchLabels || patch.workloads.length === 0 ? "todo" : "opens",
    "it applies to all gateways, and the result selects them by labels",
    `give each gateway's Workload the labels ${JSON.stringify(wanted)}`,
  ]);
  return { selector: { matchLabels: wanted }, targetRefs };
}

/** Like readTarget, for a kind that applies only to incoming requests. */
export function readInboundTarget(patch: Patch, draft: Draft) {
  const reason = "the equivalent resource does not apply to outgoing requests";
  if (patch.context === "SIDECAR_OUTBOUND")
    throw new Untranslatable(reason, "configure the called service or an egress gateway");
  if (patch.context === "ANY")
    draft.report(patch, [
      "differs",
      reason,
      "if that is intended, set `match.context` to SIDECAR_INBOUND or GATEWAY",
    ]);
  else if (patch.context === "SIDECAR_INBOUND" && patch.filter.labels === undefined)
    draft.report(patch, [
      "todo",
      "the result also applies to gateways",
      "add a selector to exempt them",
    ]);
  return readTarget(patch, draft);
}

/** Istio names a virtual host `inbound|http|PORT` or `HOST:PORT`. */
export function readRouteScope({ match, applyTo }: Patch) {
  const routes = match.message("route_configuration");
  const vhost = routes.message("vhost");
  // A route configuration that is named `HOST:PORT` has only that virtual host.
  const service = /^[\w.-]+:\d+$/.exec(routes.text("name") ?? "")?.[0];
  const name = service ?? (vhost.text("name") || vhost.text("domain_name") || "*");
  const [, host = "*", port] = /^(?:inbound\|\w+\||(.+):)(\d+)$/.exec(name) ?? [name, name];
  const route = routes.at("vhost.route");
  route.oneOf("action", ["ANY", "ROUTE"]);
  const routeName = route.text("name");
  // Istio names a route configuration `PORT`, `http.PORT` or `inbound|PORT||`, among other forms.
  const [, namedPort] = /^(?:http\.|inbound\|)?(\d+)\|*$/.exec(routes.text("name") ?? "") ?? [];
  if (routes.text("name") && !namedPort && !service)
    routes.reject("name", "is ignored: write portNumber or the virtual host's name");
  const listenerPort = routes.count("port_number") || Number(namedPort) || undefined;
  // Istio reads only the parts of a match down to the level that is patched.
  if (applyTo === "ROUTE_CONFIGURATION" && !service) return { host: "*", port: listenerPort };
  return {
    host,
    port: Number(port) || listenerPort,
    routeName: (applyTo === "HTTP_ROUTE" && routeName) || undefined,
  };
}

/** Istio's gateway pods listen on these ports in place of the Gateway's. */
const GATEWAY_PORTS = new Map([
  [8080, 80],
  [8443, 443],
]);

export function equivalentPorts({ context }: Patch, port: number): number[] {
  const own = context === "GATEWAY" && GATEWAY_PORTS.get(port);
  return own ? [port, own] : [port];
}

export function readListenerPort({ match, context, written }: Patch): number | undefined {
  const listener = match.message("listener");
  if (listener.message("filter_chain").has("sni"))
    throw new Untranslatable(
      "a filter cannot be restricted to a server name",
      "import it without `sni`, and list the hosts in the result",
    );
  // Istio names listeners after their address. All inbound ports share one, with a filter chain each.
  const path = context === "SIDECAR_INBOUND" ? "listener.filter_chain" : "listener";
  const name = new ProtoMessage(written).at(`match.${path}`).text("name") ?? "";
  const named =
    context === "ANY" ? undefined : Number(/^0\.0\.0\.0_(\d+)$/.exec(name)?.[1]) || undefined;
  const port =
    listener.count("port_number") ||
    listener.message("filter_chain").count("destination_port") ||
    named;
  if (named && named === port) match.at(path).text("name");
  return port;
}

const WILDCARD_HOST: Advice = [
  "opens",
  "a wildcard host does not match a Host header with an arbitrary port",
  "list the host names",
];

export function readRequests(patch: Patch, draft: Draft): Requests {
  const { host, port = readListenerPort(patch), routeName } = readRouteScope(patch);
  const sets: Requests[] = [];
  if (port) sets.push(where("ports", ...localPorts(patch, port, draft).map(String)));
  if (host.startsWith("*.")) draft.report(patch, WILDCARD_HOST);
  sets.push(hostIn([host], patch.filter.namespace));
  if (routeName !== undefined) sets.push(namedRoute(patch, routeName, draft));
  return and(...sets);
}

/** An inbound virtual host is named after the service's port, but policies match the app's. */
function localPorts(patch: Patch, port: number, draft: Draft): number[] {
  if (!patch.match.at("route_configuration.vhost").text("name")?.startsWith("inbound|"))
    return equivalentPorts(patch, port);
  const declared = portsOf(patch.workloads).filter((entry) => entry.port === port);
  if (declared.length > 0) return distinct(declared.map(({ targetPort }) => targetPort));
  draft.report(patch, [
    "todo",
    `the result applies to the app's port ${port}`,
    `if the service has another targetPort, ${ADD_RESOURCES}`,
  ]);
  return [port];
}

/** Reports rules that read a header which Envoy writes before its filters run, but agents do not. */
export function reportProxyHeaders(rules: unknown, patch: Patch, draft: Draft): void {
  const names =
    JSON.stringify(rules)
      .toLowerCase()
      .match(/x-envoy-(?:external-address|internal)|x-forwarded-for/g) ?? [];
  for (const name of names)
    if (name !== "x-forwarded-for" || patch.context === "GATEWAY")
      draft.report(patch, [
        "opens",
        `agents do not write ${name} before policies read it`,
        "use the client's address instead: `remote.ip` or `address`",
      ]);
}

/** The names by which a client in `namespace` reaches a host. */
function aliasesOf(host: string, namespace: string): string[] {
  const [, name, own] = /^([^.*]+)\.([^.]+)\.(?:svc\.cluster\.local|mesh)$/.exec(host) ?? [];
  if (name === undefined) return [host];
  const names = ["", ".mesh", ".svc", ".svc.cluster.local"].map((end) => `${name}.${own}${end}`);
  return own === namespace ? [name, ...names] : names;
}

const hostIn = (hosts: readonly string[], namespace: string): Requests =>
  where(
    "hosts",
    ...hosts
      .flatMap((host) => aliasesOf(host.toLowerCase(), namespace))
      .flatMap((host) => (host.startsWith("*") ? host : [host, `${host}:*`])),
  );

/** True if the routes of this VirtualService are among those that the patch matches. */
function patchesService(
  patch: Patch,
  { hosts = [], gateways = ["mesh"] }: SpecOfKind["VirtualService"],
  namespace: string,
): boolean {
  const { host } = readRouteScope(patch);
  const contexts: string[] = gateways
    .filter((name) => !isOtherGateway(patch.filter, { name, namespace }))
    .map((name) => (name === "mesh" ? "SIDECAR_OUTBOUND" : "GATEWAY"));
  return (
    ["ANY", ...contexts].includes(patch.context) &&
    (host === "*" || aliasesOf(host, namespace).some((alias) => hosts.includes(alias)))
  );
}

function namedRoute(patch: Patch, name: string, draft: Draft): Requests {
  const found = draft.all("VirtualService").flatMap(({ spec, metadata: { namespace } }) => {
    const { http = [], hosts = [] } = spec;
    if (!patchesService(patch, spec, namespace)) return [];
    // Istio builds one route for each match, and appends the match's name.
    const routes = http.flatMap((rule) =>
      (rule.match ?? [{}]).map(({ name: suffix, ...match }) => ({
        name: suffix ? `${rule.name ?? ""}.${suffix}` : rule.name,
        match,
      })),
    );
    const requestsOf = ({ match }: { match: object }) => matchRequests(match, patch);
    return routes.flatMap((route, i) => {
      if (route.name !== name) return [];
      if (hosts.some((host) => host.startsWith("*."))) draft.report(patch, WILDCARD_HOST);
      return [
        and(
          hostIn(hosts, namespace),
          requestsOf(route),
          not(
            routes
              .slice(0, i)
              .filter((other) => other.name !== name)
              .flatMap(requestsOf),
          ),
        ),
      ];
    });
  });
  if (found.length > 0) return found.flat();
  if (name === "default" && patch.context !== "GATEWAY") return ALL;
  throw new Untranslatable(
    "the input has no VirtualService with the routes that are patched",
    ADD_RESOURCES,
  );
}

function matchRequests(written: object, patch: Patch): Requests {
  const entry = new ProtoMessage(written);
  const headers = entry.message("headers");
  const port = entry.count("port");
  const sets = [
    port ? where("ports", ...equivalentPorts(patch, port).map(String)) : ALL,
    ...Object.entries({ uri: ":path", method: ":method", authority: ":authority" }).map(
      ([field, name]) =>
        entry.has(field) ? headerIn(name, ...readPatterns(entry.message(field))) : ALL,
    ),
    ...headers.keys().map((name) => headerIn(name, ...readPatterns(headers.message(name)))),
  ];
  return entry.unread().length > 0 ? unsupported(entry) : and(...sets);
}

/** The route patches for a filter's workloads. Of two that match a request, the earlier applies. */
export const routePatchesOf = (filter: Patch, draft: Draft): Patch[] =>
  ROUTE_LEVELS.flatMap((level) =>
    draft.patches
      .filter((patch) => patch.applyTo === level && patch.changesRoutes && patch.covers(filter))
      .reverse(),
  );

interface Variant {
  readonly requests: Requests;
  /** Absent: the filter's own configuration applies. */
  readonly override?: ProtoMessage;
}

/** Divides `scope` by the routes' `typed_per_filter_config`, and omits routes that disable the filter. */
export function readVariants(
  filter: Patch,
  draft: Draft,
  scope = readRequests(filter, draft),
): Variant[] {
  const overrides = routePatchesOf(filter, draft).flatMap((patch) => {
    const key = patch.configKey(filter.name);
    if (key === undefined) return [];
    if (
      filter.context === "SIDECAR_INBOUND" &&
      /auth|rbac/.test(filter.type) &&
      !matchesInboundRoute(patch)
    )
      draft.report(patch, [
        "opens",
        "in Istio, no inbound route has this name, but the result gives its settings to any client that names the host",
        "remove the patch, unless that is intended",
      ]);
    const { type, message } = patch.filterConfigs.any(key);
    const override = type.endsWith(".FilterConfig") ? message.any("config").message : message;
    const isDisabled = message.flag("disabled") || override.flag("disabled");
    return {
      requests: (isDisabled ? readExempt : readRequests)(patch, draft),
      override,
      isDisabled,
    };
  });
  return firstMatches([...overrides, { requests: ALL, isDisabled: filter.value.flag("disabled") }])
    .map((variant) => ({ ...variant, requests: and(variant.requests, scope) }))
    .filter(({ isDisabled, requests }) => !isDisabled && requests.length > 0);
}

/** A sidecar's inbound port has one virtual host, `inbound|http|PORT`, with the route `default`. */
function matchesInboundRoute(patch: Patch): boolean {
  const { host, routeName = "default" } = readRouteScope(patch);
  const name = patch.match.at("route_configuration.vhost").text("name");
  return host === "*" && routeName === "default" && !name?.startsWith("*");
}

/** The requests of a route patch that disables a filter. */
function readExempt(patch: Patch, draft: Draft): Requests {
  const vhost = patch.match.at("route_configuration.vhost");
  const { host } = readRouteScope(patch);
  const hasOwnVirtualHost = (other: string) => other !== host && includes(host, other);
  const mayCoverOthers =
    draft.stored === undefined ||
    draft.all("HTTPRoute").length > 0 ||
    draft
      .all("VirtualService")
      .some(
        ({ spec: { hosts = [], gateways = [] } }) =>
          gateways.length > 0 && hosts.some(hasOwnVirtualHost),
      );
  if ((vhost.text("name") || vhost.text("domain_name"))?.startsWith("*"))
    draft.report(patch, [
      mayCoverOthers ? "opens" : "todo",
      "the exemption also covers hosts that have their own virtual host",
      "list the host names",
    ]);
  return readRequests(patch, draft);
}

export const readEnabled = (filter: Patch, draft: Draft): Requests =>
  readVariants(filter, draft).flatMap(({ requests }) => requests);
