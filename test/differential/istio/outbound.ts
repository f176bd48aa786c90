// Translates VirtualServices and DestinationRules into the outbound listeners and clusters of a
// sidecar. All services are in namespace `default`.
import { extensionFilters } from "./extensions.ts";
import {
  type RouteContext,
  type Sidecar,
  translateAction,
  translateRoutes,
} from "./http-routes.ts";
import {
  any,
  connectionManager,
  duration,
  hasLabels,
  type Json,
  type Resource,
  staticCluster,
  tcpProxy,
  typed,
} from "./xds.ts";

export interface Endpoint {
  readonly service: string;
  readonly version: string;
  /** The service's port. */
  readonly port: number;
  readonly protocol: string;
  readonly loopbackPort: number;
}

const hostOf = (name: string, namespace = "default"): string => {
  if (name.startsWith("*") || name.endsWith(".mesh")) return name;
  return name.includes(".") ? `${name}.mesh` : `${name}.${namespace}.mesh`;
};
const matchesHost = (pattern: string, host: string): boolean =>
  pattern.startsWith("*") ? host.endsWith(pattern.slice(1)) : pattern === host;

export class Outbound {
  readonly #resources: readonly Resource[];
  readonly #endpoints: readonly Endpoint[];
  readonly #prefix: string;
  readonly #anyVersionSource: string;
  readonly #clusters = new Map<string, Json>();

  /**
   * `prefix` keeps the cluster names of several scenarios apart. Clusters without a subset connect
   * from `anyVersionSource`.
   */
  constructor(
    resources: readonly Resource[],
    endpoints: readonly Endpoint[],
    prefix: string,
    anyVersionSource: string,
  ) {
    this.#resources = resources;
    this.#endpoints = endpoints;
    this.#prefix = prefix;
    this.#anyVersionSource = anyVersionSource;
  }

  /** The clusters that the listeners so far refer to. */
  get clusters(): Json[] {
    return [...this.#clusters.values()];
  }

  /** The listener that receives the sidecar's connections to a service's virtual IP. */
  listener(sidecar: Sidecar, service: string, port: number): Json {
    const { protocol } = this.#endpoints.find((one) => one.port === port) ?? {};
    if (protocol === "TCP" || protocol === "TLS")
      return this.#tcpListener(sidecar, service, port, protocol);
    const services = new Set(this.#endpoints.map((one) => one.service));
    // An unknown Host passes through to the virtual IP, and from there to any endpoint.
    const passthrough = {
      cluster: this.#cluster({ host: service }, "default", port),
      timeout: "0s",
      max_grpc_timeout: "0s",
    };
    const hosts = [
      ...[...services].map((one) => this.#virtualHost(sidecar, one, port)),
      {
        name: "allow_any",
        domains: ["*"],
        routes: [{ match: { prefix: "/" }, route: passthrough }],
      },
    ].map((host) => ({ ...host, include_request_attempt_count: true }));
    const web = protocol === "GRPC-WEB" ? [typed("filters.http.grpc_web.v3.GrpcWeb")] : [];
    const filters = [...extensionFilters(this.#resources), ...web];
    return { filter_chains: [{ filters: [connectionManager(this.#resources, hosts, filters)] }] };
  }

  #virtualHost(sidecar: Sidecar, service: string, port: number): Json {
    const host = hostOf(service);
    const contextOf = (namespace: string): RouteContext => ({
      sidecar,
      port,
      clusterOf: (destination) => this.#cluster(destination, namespace, port),
      hashOf: (destination) => this.#policy(destination, namespace)["loadBalancer"]?.consistentHash,
    });
    const [routes] = this.#virtualServices(sidecar, host)
      .map((one) =>
        this.#rules(one).flatMap(([rule, namespace]) =>
          translateRoutes([rule], contextOf(namespace)),
        ),
      )
      .filter((list) => list.length > 0);
    const plain = translateAction(
      { route: [{ destination: { host } }] },
      undefined,
      contextOf("default"),
    );
    const short = sidecar.namespace === "default" ? [service] : [];
    return {
      name: host,
      domains: [host, `${host}.`, `${service}.default`, ...short],
      routes: routes ?? [{ name: "default", match: { prefix: "/" }, route: plain }],
    };
  }

  /** The VirtualServices that the sidecar sees for a host, the most specific first. */
  #virtualServices(sidecar: Sidecar, host: string): Resource[] {
    const specificity = ({ spec, namespace }: Resource): number =>
      Math.max(
        0,
        ...(spec["hosts"] ?? [])
          .map((one: string) => hostOf(one, namespace))
          .map((one: string) => {
            if (!matchesHost(one, host)) return 0;
            return one === host ? Number.MAX_SAFE_INTEGER : one.length;
          }),
      );
    const isVisible = ({
      spec: { exportTo = ["*"], gateways = ["mesh"] },
      namespace,
    }: Resource): boolean =>
      gateways.includes("mesh") &&
      exportTo.some(
        (to: string) => to === "*" || (to === "." ? namespace : to) === sidecar.namespace,
      );
    return this.#resources
      .filter((one) => one.kind === "VirtualService" && isVisible(one) && specificity(one) > 0)
      .sort((a, b) => specificity(b) - specificity(a));
  }

  /** The HTTP rules with their delegates merged in, each with the namespace of its short names. */
  #rules({ spec, namespace }: Resource): (readonly [Json, string])[] {
    return ((spec["http"] ?? []) as Json[]).flatMap(
      ({ delegate, ...root }): (readonly [Json, string])[] => {
        if (delegate === undefined) return [[root, namespace] as const];
        const own = delegate.namespace ?? namespace;
        const part = this.#resources.find(
          (one) =>
            one.kind === "VirtualService" && one.name === delegate.name && one.namespace === own,
        );
        return ((part?.spec["http"] ?? []) as Json[]).flatMap((rule) => {
          const match = mergeMatches(root["match"], rule["match"]);
          return match?.length === 0 ? [] : [[{ ...root, ...rule, match }, own] as const];
        });
      },
    );
  }

  #tcpListener(sidecar: Sidecar, service: string, port: number, protocol: "TCP" | "TLS"): Json {
    const applies = (match: Json): boolean =>
      (match["gateways"]?.includes("mesh") ?? true) &&
      (match["port"] ?? port) === port &&
      (match["sourceNamespace"] ?? sidecar.namespace) === sidecar.namespace &&
      hasLabels(sidecar.labels, match["sourceLabels"]) &&
      match["destinationSubnets"] === undefined; // Such a chain is on another listener.
    const chains = new Map<string | undefined, Json>();
    for (const { spec, namespace } of this.#virtualServices(sidecar, hostOf(service)))
      for (const { match = [{}], route } of spec[protocol.toLowerCase()] ?? []) {
        const clusters = (route as Json[])
          .map(({ destination, weight }) => ({
            name: this.#cluster(destination, namespace, port),
            weight: route.length === 1 ? 1 : weight,
          }))
          .filter(({ weight }) => weight > 0);
        for (const { sniHosts } of (match as Json[]).filter(applies))
          if (!chains.has(sniHosts?.join()))
            chains.set(sniHosts?.join(), {
              filter_chain_match: { server_names: sniHosts },
              filters: [tcpProxy({ weighted_clusters: { clusters } })],
            });
      }
    const plain = {
      filters: [tcpProxy({ cluster: this.#cluster({ host: service }, "default", port) })],
    };
    const inspector = typed("filters.listener.tls_inspector.v3.TlsInspector");
    return {
      listener_filters: protocol === "TLS" ? [inspector] : [],
      filter_chains: [...chains.values()],
      default_filter_chain: plain,
    };
  }

  #destinationRules(host: string): Json[] {
    return this.#resources
      .filter(
        ({ kind, spec, namespace }) =>
          kind === "DestinationRule" && hostOf(spec["host"], namespace) === host,
      )
      .map(({ spec }) => spec);
  }

  #subset({ host, subset }: Json, namespace: string): Json | undefined {
    const subsets: Json[] = this.#destinationRules(hostOf(host, namespace)).flatMap(
      (rule) => rule["subsets"] ?? [],
    );
    return subsets.find(({ name }) => name === subset);
  }

  #policy(destination: Json, namespace: string): Json {
    const rule = this.#destinationRules(hostOf(destination["host"], namespace)).find(
      (one) => one["trafficPolicy"],
    );
    return {
      ...rule?.["trafficPolicy"],
      ...this.#subset(destination, namespace)?.["trafficPolicy"],
    };
  }

  /** Returns the cluster's name. As in Istio, the cluster does not exist if the destination does not. */
  #cluster(destination: Json, namespace: string, listenerPort: number): string {
    const host = hostOf(destination["host"], namespace);
    const port = destination["port"]?.number ?? listenerPort;
    const istioName = `outbound|${port}|${destination["subset"] ?? ""}|${host}`;
    const name = this.#prefix + istioName;
    const all = this.#endpoints.filter((one) => hostOf(one.service) === host && one.port === port);
    const subset = this.#subset(destination, namespace);
    if (all.length === 0 || (destination["subset"] && subset === undefined)) return name;
    const ports = all
      .filter(({ version }) => hasLabels({ version }, subset?.["labels"]))
      .map((one) => one.loopbackPort);
    const source_address = { address: this.#anyVersionSource, port_value: 0 };
    this.#clusters.set(
      name,
      staticCluster(name, ports, {
        alt_stat_name: istioName,
        upstream_bind_config: subset ? undefined : { source_address },
        ...translatePolicy(this.#policy(destination, namespace), all[0]?.protocol ?? ""),
      }),
    );
    return name;
  }
}

/** Supports only the tables' cases: a delegate's `uri` must lie within the root's prefix. Empty: they conflict. */
function mergeMatches(roots: Json[] | undefined, own: Json[] | undefined): Json[] | undefined {
  if (roots === undefined || own === undefined) return roots ?? own;
  const isWithin = (root: Json, { uri }: Json): boolean =>
    uri === undefined || (uri.exact ?? uri.prefix).startsWith(root["uri"].prefix);
  return own.flatMap((match) =>
    roots.filter((root) => isWithin(root, match)).map((root) => ({ ...root, ...match })),
  );
}

function translatePolicy(
  { loadBalancer = {}, outlierDetection: outlier }: Json,
  protocol: string,
): Json {
  const http2 = any("upstreams.http.v3.HttpProtocolOptions", {
    explicit_http_config: { http2_protocol_options: {} },
  });
  const gatewayErrors = outlier?.consecutiveGatewayErrors;
  return {
    lb_policy: loadBalancer.consistentHash ? "RING_HASH" : (loadBalancer.simple ?? "LEAST_REQUEST"),
    typed_extension_protocol_options: /^(HTTP2|GRPC)/.test(protocol)
      ? { "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2 }
      : {},
    common_lb_config: outlier && {
      healthy_panic_threshold: { value: outlier.minHealthPercent ?? 0 },
      update_merge_window: "0s", // Istio keeps 1 s, which delays a second ejection.
    },
    outlier_detection: outlier && {
      enforcing_success_rate: 0,
      consecutive_5xx: outlier.consecutive5xxErrors,
      enforcing_consecutive_5xx: outlier.consecutive5xxErrors === 0 ? 0 : 100,
      consecutive_gateway_failure: gatewayErrors,
      enforcing_consecutive_gateway_failure: gatewayErrors > 0 ? 100 : 0,
      base_ejection_time: duration(outlier.baseEjectionTime),
      max_ejection_percent: outlier.maxEjectionPercent,
      split_external_local_origin_errors: outlier.splitExternalLocalOriginErrors,
      consecutive_local_origin_failure: outlier.consecutiveLocalOriginFailures,
      enforcing_local_origin_success_rate: 0,
    },
  };
}
