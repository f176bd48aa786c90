// Attaches Gateway API routes to listeners and Services, and determines their hosts. Warns about
// references that attach to nothing.

import type { RejectionReason } from "#agent/api/gateway-api/status.ts";
import { GATEWAY_API_GROUP } from "#agent/api/schema/constants.ts";
import type { ParentRefSpec } from "#agent/api/schema/route-refs.ts";
import { addTo } from "#agent/base/add-to.ts";
import {
  type NamespaceLabels,
  namespaceLabels,
} from "#agent/policy/compile/inputs/namespace-selector.ts";
import type { RouteKind } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { PortSource, ServiceSource } from "#agent/policy/compile/services/services.ts";
import { namespaceOf } from "#agent/policy/match/exported.ts";
import { type HostResolver, wildcardMatches } from "#agent/policy/match/hosts.ts";
import { acceptsKind, acceptsNamespace, type Listener, listenersOf } from "./listeners.ts";

/** Fields that all kinds of routes have. */
interface AttachedSpec {
  readonly parentRefs?: readonly ParentRefSpec[] | undefined;
  readonly hostnames?: readonly string[] | undefined;
}
export type Route<Spec> = Rule<Spec> & { readonly kind: RouteKind };

export interface AttachedDeps {
  readonly sources: Pick<Sources, "KubernetesGateway" | "ServiceEntry" | "Namespace">;
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly problems: ProblemList;
}

export class AttachedRoutes<Spec extends AttachedSpec> {
  readonly #byListener = new Map<Listener["spec"], Route<Spec>[]>();
  /** Keyed by service index. */
  readonly #byService = new Map<
    number,
    { readonly route: Route<Spec>; readonly to: ParentRefSpec }[]
  >();
  readonly #listeners = new Map<string, readonly Listener[]>();
  /** For each namespace, the services of other namespaces to which its routes are attached. */
  readonly #consumed = new Map<string, Set<number>>();
  readonly #consumerRefs = new Set<ParentRefSpec>();
  readonly #deps: AttachedDeps;
  readonly #labelsOf: NamespaceLabels;

  constructor(kind: RouteKind, routes: readonly Rule<Spec>[], deps: AttachedDeps) {
    this.#deps = deps;
    this.#labelsOf = namespaceLabels(deps.sources.Namespace);
    if (routes.length === 0) return;
    for (const gateway of deps.sources.KubernetesGateway) {
      this.#listeners.set(`Gateway ${gateway.namespace}/${gateway.name}`, []);
      for (const one of listenersOf(gateway)) {
        const { kind: of, namespace, name } = one.owner;
        const title = `${of} ${namespace}/${name}`;
        this.#listeners.set(title, [...(this.#listeners.get(title) ?? []), one]);
      }
    }
    for (const rule of routes) {
      const route = { ...rule, kind };
      route.spec.parentRefs?.forEach((ref, i) => {
        this.#attach(route, ref, `spec.parentRefs[${i}]`);
      });
    }
  }

  /** The routes attached to a listener, in order of precedence. */
  at({ spec }: Listener): readonly Route<Spec>[] {
    return this.#byListener.get(spec) ?? [];
  }

  /** The routes attached to a service port, for clients in the mesh. */
  ofService(
    service: number,
    port: { readonly port: number; readonly name: string },
  ): Route<Spec>[] {
    const { within = service } = this.#deps.services[service] ?? {};
    const attached = this.#byService.get(within) ?? [];
    const found = attached.filter(
      ({ to }) => isWanted(to.port, port.port) && isWanted(to.sectionName, port.name),
    );
    return [...new Set(found.map(({ route }) => route))];
  }

  /** The indexes of the services to which each reference attaches its route. */
  servicesByRef(): Map<ParentRefSpec, number[]> {
    const found = new Map<ParentRefSpec, number[]>();
    for (const [service, all] of this.#byService)
      for (const { to } of all) addTo(found, to, service);
    return found;
  }

  /** True if the client's namespace has a consumer route for the service. Default: for any service. */
  hasConsumerRoutes(client: string, service?: number): boolean {
    const consumed = this.#consumed.get(namespaceOf(client));
    if (consumed === undefined || service === undefined) return consumed !== undefined;
    return consumed.has(this.#deps.services[service]?.within ?? service);
  }

  /** True if the reference attaches its route to a service of another namespace. */
  isConsumerOf(ref: ParentRefSpec): boolean {
    return this.#consumerRefs.has(ref);
  }

  #attach(route: Route<Spec>, ref: ParentRefSpec, path: string): void {
    const { group = GATEWAY_API_GROUP, kind = "Gateway" } = ref;
    const isSet = kind === "ListenerSet" || (kind === "XListenerSet" && group === OLDER_GROUP);
    if (isSet) this.#attachToListeners("ListenerSet", route, ref, path);
    else if (group === GATEWAY_API_GROUP && kind === "Gateway")
      this.#attachToListeners("Gateway", route, ref, path);
    else if (group === "" && kind === "Service")
      this.#attachToServices("Service", [ref.name], route, ref, path);
    else if (group === "networking.istio.io" && kind === "ServiceEntry")
      this.#attachToServices("ServiceEntry", this.#hostsOf(route, ref), route, ref, path);
    else
      this.#deps.problems.warn(
        route.title,
        `${path}.kind`,
        `is ${kind} of group "${group}", which cannot be a route's parent: name a Gateway, a ListenerSet or a ServiceEntry, or a Service with \`group: ""\``,
        { part: ref, reason: "NoMatchingParent" },
      );
  }

  /** Attaches the route to all referenced listeners that accept it. */
  #attachToListeners(
    kind: "Gateway" | "ListenerSet",
    route: Route<Spec>,
    ref: ParentRefSpec,
    path: string,
  ): void {
    const reject = (reason: RejectionReason, at: string, text: string): void =>
      this.#deps.problems.warn(route.title, at, text, { part: ref, reason });
    const name = `${kind} ${ref.namespace ?? route.namespace}/${ref.name}`;
    const all = this.#listeners.get(name);
    if (all === undefined) {
      const missing = kind === "Gateway" ? "there is none" : "no Gateway serves one";
      reject(
        "NoMatchingParent",
        `${path}.name`,
        `means ${name} of ${GATEWAY_API_GROUP}: ${missing}`,
      );
      return;
    }
    if (all.length === 0) {
      reject(
        "NoMatchingParent",
        `${path}.name`,
        `means ${name}, none of whose listeners is served`,
      );
      return;
    }
    let left = all;
    for (const [accepts, reason, at, textOf] of conditions(
      route,
      ref,
      path,
      name,
      this.#labelsOf,
    )) {
      const next = left.filter(accepts);
      if (next.length === 0) {
        reject(reason, at, textOf(left));
        return;
      }
      left = next;
    }
    for (const { spec } of left) {
      const routes = this.#byListener.getOrInsert(spec, []);
      if (!routes.includes(route)) routes.push(route);
    }
  }

  /** The hosts of the referenced ServiceEntry. */
  #hostsOf({ namespace: own }: Route<Spec>, { name, namespace = own }: ParentRefSpec): string[] {
    return this.#deps.sources.ServiceEntry.filter(
      (entry) => entry.name === name && entry.namespace === namespace,
    ).flatMap(({ spec }) => spec.hosts);
  }

  /** `names` are the hosts of the referenced services. */
  #attachToServices(
    kind: "Service" | "ServiceEntry",
    names: readonly string[],
    route: Route<Spec>,
    to: ParentRefSpec,
    path: string,
  ): void {
    const { hosts, services, problems } = this.#deps;
    const { namespace = route.namespace } = to;
    const title = `${kind} ${namespace}/${to.name}`;
    const found = names.flatMap((name) => hosts.find(name, namespace) ?? []);
    const portsOf = (index: number) =>
      (services[index]?.ports ?? []).filter(
        (one) => isWanted(to.port, one.port) && isWanted(to.sectionName, one.name),
      );
    const having = found.filter((index) => portsOf(index).length > 0);
    const reject = (reason: RejectionReason, at: string, text: string): void =>
      problems.warn(route.title, at, text, { part: to, reason });
    if (found.length === 0)
      reject("NoMatchingParent", `${path}.name`, `means ${title}: there is none`);
    else if (having.length === 0)
      reject("NoMatchingParent", path, `names a port that ${title} does not have`);
    else if (!having.flatMap(portsOf).some(ROUTES_PORT[route.kind]))
      reject(
        "UnsupportedValue",
        path,
        `names no port of ${title} whose protocol ${route.kind}s can route`,
      );
    for (const index of having) {
      this.#byService.set(index, [...(this.#byService.get(index) ?? []), { route, to }]);
      if (services[index]?.namespace === route.namespace) continue;
      this.#consumerRefs.add(to);
      this.#consumed.getOrInsert(route.namespace, new Set()).add(index);
    }
  }
}

/**
 * Selects the routes of a service for one client (GEP-1294). Consumer routes, which are in the
 * client's namespace, replace the producer routes in the service's namespace. Routes of a third
 * namespace never apply.
 */
export function routesForClient<R extends { readonly namespace: string }>(
  attached: readonly R[],
  client: string,
  { namespace: producer }: Pick<ServiceSource, "namespace">,
): { readonly routes: readonly R[]; readonly isConsumer: boolean } {
  const of = (wanted: string) => attached.filter(({ namespace }) => namespace === wanted);
  const own = namespaceOf(client) === producer ? [] : of(namespaceOf(client));
  const isConsumer = own.length > 0;
  return { routes: isConsumer ? own : of(producer), isConsumer };
}

const mayBeHttp = ({ protocol }: PortSource): boolean => protocol === "http" || protocol === "auto";
/** Whether a kind of route has an effect on a service's port. */
const ROUTES_PORT: Readonly<Record<RouteKind, (port: PortSource) => boolean>> = {
  HTTPRoute: mayBeHttp,
  GRPCRoute: mayBeHttp,
  TCPRoute: ({ protocol }) => protocol === "tcp" || protocol === "auto",
  TLSRoute: ({ isTls }) => isTls === true,
  UDPRoute: () => false,
};

/** The group of XListenerSet, which became ListenerSet. */
const OLDER_GROUP = "gateway.networking.x-k8s.io";

type Condition = readonly [
  accepts: (one: Listener) => boolean,
  reason: RejectionReason,
  at: string,
  /** The warning to report if none of these listeners accepts the route. */
  textOf: (left: readonly Listener[]) => string,
];

function conditions(
  route: Route<AttachedSpec>,
  ref: ParentRefSpec,
  path: string,
  gateway: string,
  labelsOf: NamespaceLabels,
): readonly Condition[] {
  const { namespace, kind } = route;
  return [
    [
      ({ spec }) => isWanted(ref.sectionName, spec.name),
      "NoMatchingParent",
      `${path}.sectionName`,
      (left) =>
        `is ${ref.sectionName}, and the listeners of ${gateway} are ${left.map(({ spec }) => spec.name).join(", ")}`,
    ],
    [
      ({ spec }) => isWanted(ref.port, spec.port),
      "NoMatchingParent",
      `${path}.port`,
      () => `is ${ref.port}, but ${gateway} has no matching listener on that port`,
    ],
    [
      (one) => acceptsKind(one, kind),
      "NotAllowedByListeners",
      path,
      () => `names ${gateway}, whose listener does not accept the kind ${kind}`,
    ],
    [
      (one) => acceptsNamespace(one, namespace, labelsOf),
      "NotAllowedByListeners",
      path,
      () =>
        `names ${gateway}, which accepts no routes from namespace ${namespace}: allow them in allowedRoutes of its listener`,
    ],
    [
      (one) => commonHosts(route, one).length > 0,
      "NoMatchingListenerHostname",
      "spec.hostnames",
      (left) => `has no host in common with ${gateway}: ${left.map(({ host }) => host).join(", ")}`,
    ],
  ];
}

const isWanted = <T>(wanted: T | undefined, given: T): boolean =>
  wanted === undefined || wanted === given;

/**
 * The hosts that the route and the listener have in common. A wildcard and a name below it yield
 * the name.
 */
export function commonHosts({ spec }: Route<AttachedSpec>, { host }: Listener): string[] {
  const own = spec.hostnames?.length ? spec.hostnames : ["*"];
  const common = own.flatMap((written) => {
    const name = written.toLowerCase().replace(/\.$/, "");
    if (name === host || wildcardMatches(host, name)) return name;
    return wildcardMatches(name, host) ? host : [];
  });
  return [...new Set(common)];
}

/**
 * How specifically the route matches the host. A higher value takes precedence, even if a listener
 * narrows a wildcard to the same name.
 */
export const hostSpecificity = ({ spec }: Route<AttachedSpec>, name: string): number =>
  Math.max(
    0,
    ...(spec.hostnames ?? []).map((written) => {
      const own = written.toLowerCase().replace(/\.$/, "");
      if (own === name && !own.startsWith("*")) return EXACT;
      return own === name || wildcardMatches(own, name) ? own.length : 0;
    }),
  );
/** Greater than the length of any wildcard. */
export const EXACT = 1_000;
