// Limits the routes that a namespace writer may write. A route runs in the client's agent or in a
// gateway, with that client's or gateway's identity. So a route used by other namespaces must start
// and end at the writer's own services.

import { isKindWith } from "#agent/api/kinds.ts";
import type { SpecOfKind } from "#agent/api/resource.ts";
import { GATEWAY_API_GROUP } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { BackendRefSpec, ParentRefSpec } from "#agent/api/schema/route-refs.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import { coversHost, wildcardMatches } from "#agent/policy/match/hosts.ts";
import type { NamespaceView, ServerHost } from "./namespace-view.ts";

/**
 * A field that requires the admin role. `reason` continues a sentence that begins with the path.
 */
export type Violation = readonly [path: string, reason: string];
type VirtualService = SpecOfKind["VirtualService"];

const MESH = "mesh";

export const notOwn = (host: string, { name }: NamespaceView): string =>
  `is ${host}, which is not a service of namespace ${name} (write NAME.${name}.mesh for a future service)`;

export const KEEP_PRIVATE = 'add `exportTo: ["."]` to change the calls of your own workloads only';

export function* virtualServiceViolations(
  spec: VirtualService,
  own: NamespaceView,
): Iterable<Violation> {
  const { hosts = [], gateways = [] } = spec;
  const bound =
    gateways.length === 0 ? [MESH] : gateways.map((one) => qualifiedGateway(one, own.name));
  const isPrivate = own.isPrivate(spec.exportTo);
  if (bound.includes(MESH) && !isPrivate)
    for (const [i, host] of hosts.entries())
      if (!own.owns(host)) yield [`spec.hosts[${i}]`, `${notOwn(host, own)}: ${KEEP_PRIVATE}`];
  for (const gateway of bound.filter((one) => one !== MESH))
    yield* gatewayViolations(spec, gateway, own);
  // A VirtualService without hosts runs wherever another one delegates to it.
  const isForOwnCallers = isPrivate && hosts.length > 0 && bound.every((one) => one === MESH);
  yield* destinationViolations(spec, own, isForOwnCallers);
  yield* serverNameViolations(spec, own);
  for (const [i, { delegate }] of (spec.http ?? []).entries())
    if (delegate !== undefined)
      yield [`spec.http[${i}].delegate`, "includes routes that can change without this resource"];
}

function* destinationViolations(
  spec: VirtualService,
  own: NamespaceView,
  isForOwnCallers: boolean,
): Iterable<Violation> {
  for (const [path, host] of destinationsOf(spec)) {
    if (isForOwnCallers && !own.sees(host))
      yield [path, `is ${host}, which is not a service visible to namespace ${own.name}`];
    if (!isForOwnCallers && !own.owns(host))
      yield [path, `${notOwn(host, own)}: other clients would reach it with their own identity`];
  }
}

const covers = (pattern: string, host: string): boolean =>
  pattern === host || wildcardMatches(pattern, host);

/**
 * An SNI name outside the resource's hosts makes an agent reject its whole configuration. The
 * server's dry compile misses this for hosts and ports that it does not see.
 */
function* serverNameViolations(
  { hosts = [], tls = [] }: VirtualService,
  own: NamespaceView,
): Iterable<Violation> {
  const patterns = hosts.map((host) => own.resolve(host));
  for (const [i, { match }] of tls.entries())
    for (const [j, { sniHosts }] of match.entries())
      for (const [k, name] of sniHosts.entries())
        if (!patterns.some((pattern) => coversHost(pattern, own.resolve(name))))
          yield [
            `spec.tls[${i}].match[${j}].sniHosts[${k}]`,
            `is ${name}, which none of this resource's hosts covers`,
          ];
}

/**
 * True if routes for `name` would capture traffic of `other` that the wildcard `share` does not
 * grant.
 */
function capturesTrafficOf(other: ServerHost, name: string, share: ServerHost): boolean {
  const isOpen = other.namespace === undefined;
  const isNarrower = other.host !== share.host && covers(share.host, other.host);
  // A server host `*` names no hosts, so it counts only on its own port.
  const isOtherPort = share.host === "*" && other.port !== share.port;
  if (isOpen)
    return (isNarrower || isOtherPort) && (covers(other.host, name) || covers(name, other.host));
  return isNarrower && covers(other.host, name);
}

function* gatewayViolations(
  { hosts = [], http = [], tls = [], tcp = [] }: VirtualService,
  gateway: string,
  own: NamespaceView,
): Iterable<Violation> {
  const all = own.hostsAt(gateway);
  const shares = all.filter(({ namespace }) => namespace === own.name);
  const tcpPorts = tcp.flatMap(({ match = [] }) => match.map(({ port }) => port));
  const isRouted = ({ port }: ServerHost): boolean =>
    http.length + tls.length > 0 || tcpPorts.includes(port);
  const others = all.filter((one) => one.namespace !== own.name && isRouted(one));
  for (const [i, written] of hosts.entries()) {
    const name = written.toLowerCase().replace(/\.$/, "");
    const rivals = shares
      .filter(({ host }) => covers(host, name))
      .map((share) => others.find((other) => capturesTrafficOf(other, name, share)));
    if (rivals.includes(undefined)) continue;
    const [rival] = rivals;
    yield [
      `spec.hosts[${i}]`,
      rival === undefined
        ? `is ${written}, and no server of Gateway ${gateway} has the host ${own.name}/${name}`
        : `is ${written}, which overlaps the host ${rival.host} at port ${rival.port} of Gateway ${gateway}`,
    ];
  }
  // TCP carries no host name, so a route without a port would also take the ports of other namespaces.
  const isShared = ({ port }: { readonly port?: number | undefined }): boolean =>
    shares.some((share) => share.port === port);
  for (const [i, { match = [] }] of tcp.entries())
    if (match.length === 0 || !match.every(isShared))
      yield [
        `spec.tcp[${i}].match`,
        `must name ports at which Gateway ${gateway} has a host ${own.name}/HOST`,
      ];
}

function* destinationsOf(spec: VirtualService): Iterable<readonly [path: string, host: string]> {
  for (const kind of ["http", "tcp", "tls"] as const)
    for (const [i, { route = [] }] of (spec[kind] ?? []).entries())
      for (const [j, { destination }] of route.entries())
        yield [`spec.${kind}[${i}].route[${j}].destination.host`, destination.host];
  for (const [i, { mirror, mirrors = [] }] of (spec.http ?? []).entries()) {
    if (mirror !== undefined) yield [`spec.http[${i}].mirror.host`, mirror.host];
    for (const [j, { destination }] of mirrors.entries())
      yield [`spec.http[${i}].mirrors[${j}].destination.host`, destination.host];
  }
}

interface Filtered {
  readonly filters?:
    | readonly {
        readonly type: string;
        readonly requestMirror?: { readonly backendRef: BackendRefSpec } | undefined;
        readonly externalAuth?: { readonly backendRef: BackendRefSpec } | undefined;
      }[]
    | undefined;
}
/** The fields common to all five Gateway API route kinds. */
export interface AttachedRoute {
  readonly parentRefs?: readonly ParentRefSpec[] | undefined;
  readonly rules?:
    | readonly (Filtered & {
        readonly matches?: readonly unknown[] | undefined;
        readonly backendRefs?: readonly (BackendRefSpec & Filtered)[] | undefined;
      })[]
    | undefined;
}

export function* attachedRouteViolations(
  spec: AttachedRoute,
  own: NamespaceView,
): Iterable<Violation> {
  for (const [i, ref] of (spec.parentRefs ?? []).entries()) {
    const reason = parentProblem(ref, own);
    if (reason !== undefined) yield [`spec.parentRefs[${i}]`, reason];
  }
  for (const [path, ref] of backendsOf(spec)) {
    const { group = "", kind = "Service", namespace = own.name, name } = ref;
    // Agents require a ReferenceGrant for another namespace. A name with dots, or a Hostname, would
    // bypass that check.
    if (group !== "" || kind !== "Service" || own.namespaceOf(name, namespace) !== namespace)
      yield [path, `must name a Service that exists in namespace ${namespace}`];
  }
}

function parentProblem(ref: ParentRefSpec, own: NamespaceView): string | undefined {
  const { group = GATEWAY_API_GROUP, kind = "Gateway", namespace = own.name, name } = ref;
  // For a Service of another namespace, agents apply the route only to the writer's own workloads.
  if (group === "" && kind === "Service")
    return own.namespaceOf(name, namespace) === namespace
      ? undefined
      : `must name a Service that exists in namespace ${namespace}`;
  if (group !== GATEWAY_API_GROUP || kind !== "Gateway") return "must name a Service or a Gateway";
  if (ref.sectionName !== undefined && own.hasListener(`${namespace}/${name}`, ref.sectionName))
    return undefined;
  return `must name by sectionName a listener of Gateway ${namespace}/${name} whose allowedRoutes choose namespace ${own.name}, and not all namespaces`;
}

/** Every backend reference of a route, including those of filters, with its path. */
export function* backendsOf({
  rules = [],
}: AttachedRoute): Iterable<readonly [string, BackendRefSpec]> {
  for (const [i, rule] of rules.entries()) {
    yield* filterBackends(rule, `spec.rules[${i}]`);
    for (const [j, ref] of (rule.backendRefs ?? []).entries()) {
      yield [`spec.rules[${i}].backendRefs[${j}]`, ref];
      yield* filterBackends(ref, `spec.rules[${i}].backendRefs[${j}]`);
    }
  }
}

function* filterBackends(
  { filters = [] }: Filtered,
  path: string,
): Iterable<readonly [string, BackendRefSpec]> {
  for (const [i, filter] of filters.entries())
    for (const name of ["requestMirror", "externalAuth"] as const)
      if (filter[name]) yield [`${path}.filters[${i}].${name}.backendRef`, filter[name].backendRef];
}

/**
 * The number of hosts that a wildcard counts as. Agents compile its routes for every matching
 * service, and the mesh can grow after the write.
 */
export const WILDCARD_HOSTS = 100;

/**
 * The number of routes that agents compile from a resource for one port. Each match copies the
 * destinations, and each service copies all routes.
 */
export function routeCountOf({ kind, spec }: ResourceDocument): number {
  const product = (...factors: readonly (number | undefined)[]): number =>
    factors.reduce<number>((all, one = 1) => all * Math.max(1, one), 1);
  const sum = (counts: readonly number[]): number => counts.reduce((a, b) => a + b, 0);
  if (kind === "VirtualService") {
    const { hosts = [], gateways = [], http = [], tcp = [], tls = [] } = spec as VirtualService;
    const isInMesh = gateways.length === 0 || gateways.includes(MESH);
    const weights = hosts.map((host) => (isInMesh && host.startsWith("*") ? WILDCARD_HOSTS : 1));
    const routes = sum([
      ...[...http, ...tcp, ...tls].map((one) => product(one.match?.length, one.route?.length)),
      ...http.map(({ match, mirrors = [] }) => product(match?.length) * mirrors.length),
    ]);
    return product(sum(weights), routes);
  }
  if (!isKindWith(kind, "appliesTo", "parentRefs")) return 0;
  const { parentRefs, rules = [] } = spec as AttachedRoute;
  const routes = rules.map((rule) =>
    product(rule.matches?.length, [...backendsOf({ rules: [rule] })].length),
  );
  return product(parentRefs?.length, sum(routes));
}
