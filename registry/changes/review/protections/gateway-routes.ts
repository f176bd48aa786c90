// Lists the hosts and paths that a gateway's listener forwards or mirrors to each service. Pure. It ignores
// other conditions and the order of routes, so it may list a route that gets no request.

import type { SpecOfKind } from "#agent/api/resource.ts";
import {
  namesOf,
  readServerHost,
  type Server,
} from "#agent/policy/compile/gateways/gateway-servers.ts";
import {
  type NamespaceLabels,
  namespaceLabels,
} from "#agent/policy/compile/inputs/namespace-selector.ts";
import { ProblemList, type Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { AttachedRoutes, commonHosts } from "#agent/policy/compile/routes/attached-routes.ts";
import { acceptsNamespace } from "#agent/policy/compile/routes/listeners.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import { HostResolver, meshHost } from "#agent/policy/match/hosts.ts";
import type { EntryPoint } from "./entry-points.ts";
import { contains, MATCH_WORK } from "./request-sets.ts";

/** Each path is exact, or a prefix that ends with `*`. */
interface Forwarding {
  readonly path: string;
  /** The path after a rewrite. */
  readonly appPath: string;
  /** A regex rewrite as text. Its `appPath` is every path. */
  readonly regex?: string | undefined;
  /** Empty: the gateway responds by itself. */
  readonly service: string;
  readonly servicePort: number | undefined;
  /** The service of its ExternalAuth filter. */
  readonly authorizer?: string | undefined;
}

export interface GatewayRoute extends Forwarding {
  readonly entry: EntryPoint;
  /** The route's resource. */
  readonly title: string;
  readonly namespace: string;
  readonly host: string;
}

export const ANY_PATH = "/*";
const ROUTE_KINDS = ["HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute", "UDPRoute"] as const;
type AttachedSpec = SpecOfKind[(typeof ROUTE_KINDS)[number]];
type VirtualService = Sources["VirtualService"][number];
type Backend = Pick<Forwarding, "service" | "servicePort" | "authorizer">;
type Paths = Pick<Forwarding, "path" | "appPath" | "regex">;
const UNCHANGED: Paths = { path: ANY_PATH, appPath: ANY_PATH };

export class GatewayRoutes {
  readonly #hosts: HostResolver;
  readonly #attached: readonly AttachedRoutes<AttachedSpec>[];
  readonly #byGateway: ReadonlyMap<string, readonly { readonly rule: VirtualService }[]>;
  readonly #labelsOf: NamespaceLabels;
  readonly #work: WorkMeter;

  constructor(sources: Sources, work: WorkMeter) {
    this.#work = work;
    this.#labelsOf = namespaceLabels(sources.Namespace);
    this.#hosts = new HostResolver(
      sources.Workload.flatMap(({ namespace, spec: { services = [] } }) =>
        services.map(({ name }) => ({ name, namespace, host: meshHost(name, namespace) })),
      ),
    );
    const deps = {
      sources,
      services: [],
      hosts: new HostResolver([]),
      problems: new ProblemList(),
    };
    this.#attached = ROUTE_KINDS.map(
      (kind) => new AttachedRoutes<AttachedSpec>(kind, sources[kind], deps),
    );
    this.#byGateway = Map.groupBy(
      sources.VirtualService.flatMap((rule) =>
        (rule.spec.gateways ?? []).map((name) => ({ rule, name })),
      ),
      ({ rule, name }) => qualifiedGateway(name, rule.namespace),
    );
  }

  /** Empty at an app's port, and at a listener that only redirects to HTTPS. */
  at(entry: EntryPoint): GatewayRoute[] {
    const { server } = entry;
    if (server === undefined || onlyRedirects(server)) return [];
    return this.#resourcesAt(entry, server).flatMap(({ title, namespace, hosts, forwardings }) =>
      hosts.flatMap((host) =>
        forwardings().map((route) => ({ ...route, entry, title, namespace, host })),
      ),
    );
  }

  /** Whether the Gateway assigns this host of a listener to the namespace, whose writers can then route it. */
  isGranted({ server, host }: EntryPoint, namespace: string): boolean {
    if (server === undefined || onlyRedirects(server)) return false;
    const { listener, gateway, spec } = server;
    this.#work.spend(spec.hosts.length * MATCH_WORK);
    if (listener !== undefined)
      return (
        listener.spec.allowedRoutes?.namespaces?.from !== "All" &&
        acceptsNamespace(listener, namespace, this.#labelsOf)
      );
    return spec.hosts
      .map(readServerHost)
      .some(
        (own) =>
          own.host === host &&
          (own.namespace === "." ? gateway.namespace : own.namespace) === namespace,
      );
  }

  #resourcesAt(entry: EntryPoint, server: Server) {
    const { listener, gateway, spec } = server;
    if (listener !== undefined)
      return this.#attached
        .flatMap((routes) => routes.at(listener))
        .map((route) => ({
          title: route.title,
          namespace: route.namespace,
          hosts: commonHosts(route, listener),
          forwardings: () => this.#ofAttached(route),
        }));
    const hosts = spec.hosts.filter((host) => host.toLowerCase().endsWith(entry.host));
    const own = { ...server, spec: { ...spec, hosts } };
    return (this.#byGateway.get(`${gateway.namespace}/${gateway.name}`) ?? []).map(({ rule }) => {
      this.#work.spend(rule.spec.hosts.length * hosts.length * MATCH_WORK);
      return {
        title: rule.title,
        namespace: rule.namespace,
        hosts: namesOf(rule, own, this.#hosts).filter((host) => contains(entry.host, host)),
        forwardings: () => this.#ofVirtualService(rule, entry),
      };
    });
  }

  #ofVirtualService({ spec, namespace }: VirtualService, entry: EntryPoint): Forwarding[] {
    const { http = [], tcp = [], tls = [] } = spec;
    const { gateway } = entry.server as Server;
    const isHere = (match: { port?: number | undefined; gateways?: string[] | undefined }) =>
      (match.port ?? entry.port) === entry.port &&
      match.gateways?.some(
        (name) => qualifiedGateway(name, namespace) === `${gateway.namespace}/${gateway.name}`,
      ) !== false;
    const backendsOf = (route: (typeof tcp)[number]["route"] = []): Backend[] =>
      route.map(({ destination: { host, port } }) => ({
        service: this.#hosts.resolve(host, namespace),
        servicePort: port?.number,
      }));
    if (entry.protocol !== "http")
      return [...tcp, ...tls]
        .filter(({ match }) => !match?.length || match.some(isHere))
        .flatMap(({ route }) => this.#combine([UNCHANGED], backendsOf(route)));
    return http.flatMap(({ match, rewrite, route = [], mirror, mirrors = [] }) => {
      const paths = (match?.length ? match : [{}]).filter(isHere).map(({ uri }) => {
        const path = uri?.exact ?? `${uri?.prefix || "/"}*`;
        if (rewrite?.uriRegexRewrite)
          return { path, appPath: ANY_PATH, regex: JSON.stringify(rewrite.uriRegexRewrite) };
        if (rewrite?.uri === undefined) return { path, appPath: path };
        return { path, appPath: uri?.exact ? rewrite.uri : `${rewrite.uri}*` };
      });
      const copies = mirror ? [{ destination: mirror }, ...mirrors] : mirrors;
      return this.#combine(paths, backendsOf([...route, ...copies]));
    });
  }

  #ofAttached({ spec, namespace }: Rule<AttachedSpec>): Forwarding[] {
    // The rules of the other kinds are like an HTTPRoute's, without paths and rewrites.
    const { rules = [] } = spec as SpecOfKind["HTTPRoute"];
    return rules.flatMap(({ matches, filters = [], backendRefs = [] }) => {
      const allFilters = [...filters, ...backendRefs.flatMap((ref) => ref.filters ?? [])];
      const mirrors = filters.flatMap(({ requestMirror }) => requestMirror?.backendRef ?? []);
      const rewrite = allFilters.find(({ urlRewrite }) => urlRewrite?.path)?.urlRewrite?.path;
      const asked = filters.find(({ externalAuth }) => externalAuth)?.externalAuth?.backendRef;
      const authorizer = asked && this.#hosts.resolve(asked.name, asked.namespace ?? namespace);
      const paths = (matches?.length ? matches : [{}]).flatMap(({ path: match }) => {
        const { type = "PathPrefix", value = "/" } = match ?? {};
        const prefix = type === "PathPrefix" ? value : "/";
        const appPaths = below(rewrite?.replacePrefixMatch ?? prefix);
        return type === "Exact"
          ? { path: value, appPath: value }
          : below(prefix).map((path, i) => ({ path, appPath: appPaths[i] ?? path }));
      });
      return this.#combine(
        paths.map(({ path, appPath }) => ({ path, appPath: rewrite?.replaceFullPath ?? appPath })),
        [...backendRefs, ...mirrors].map((ref) => ({
          service: this.#hosts.resolve(ref.name, ref.namespace ?? namespace),
          servicePort: ref.port,
          authorizer,
        })),
      );
    });
  }

  #combine(paths: readonly Paths[], backends: readonly Backend[]): Forwarding[] {
    const targets = backends.length > 0 ? backends : [{ service: "", servicePort: undefined }];
    this.#work.spend(paths.length * targets.length * ROUTE_WORK);
    return paths.flatMap((path) => targets.map((backend) => ({ ...path, ...backend })));
  }
}

const ROUTE_WORK = 0.2;

const onlyRedirects = ({ spec: { tls } }: Server): boolean =>
  tls?.httpsRedirect === true && tls.mode === undefined;

/** A prefix of the Gateway API matches whole segments. */
function below(prefix: string): string[] {
  const parent = prefix.replace(/\/$/, "");
  return [`${parent}/*`, parent || "/"];
}
