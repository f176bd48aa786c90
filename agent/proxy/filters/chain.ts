// The HTTP filter chain: its fixed order, and its construction for an inbound port, a gateway port or
// a workload's outbound requests. The router (router/) follows the chain, except at an inbound port.

import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { Inbound } from "#agent/proxy/context/arrival.ts";
import type {
  FilterChain,
  FilterRequest,
  HttpFilter,
  OutboundRequest,
} from "#agent/proxy/context/http-filter.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { audit } from "./audit.ts";
import { concurrencyLimit } from "./concurrency-limit.ts";
import { extAuthz, routeAuthz } from "./ext-authz/filter.ts";
import { type FilterFactory, LazyFilter } from "./factory.ts";
import { jwt, jwtSanitizer } from "./jwt.ts";
import { logsMetadata } from "./log-metadata/formats.ts";
import { peerAuthn } from "./peer-authn.ts";
import { rateLimit } from "./rate-limit.ts";
import { rbac } from "./rbac.ts";

export type FilterList = readonly (FilterFactory | LazyFilter)[];

const pluginFilter = (): LazyFilter => new LazyFilter(({ plugins }) => plugins !== undefined);
/** Attaches the plug-ins to a request. Each of PLUGIN_PHASES then runs some of them. */
export const plugins = pluginFilter();
export const PLUGIN_PHASES = {
  first: pluginFilter(),
  authn: pluginFilter(),
  authz: pluginFilter(),
  stats: pluginFilter(),
  router: pluginFilter(),
};
export const compression = new LazyFilter((workload) => workload.compression !== undefined);
const oidcFilter = (): LazyFilter => new LazyFilter((workload) => workload.oidc !== undefined);
export const oidcSanitizer = oidcFilter();
export const oidc = oidcFilter();
export const oidcRecheck = oidcFilter();
export const quota = new LazyFilter(({ rateLimits = [] }) => rateLimits.some(({ mesh }) => mesh));
export const rls = new LazyFilter(
  (workload) => workload.externalRateLimits !== undefined,
  async () => (await import("./rls/filter.ts")).rlsFilter,
);
export const bodyLimit = new LazyFilter(
  (workload) => workload.bodyLimits !== undefined,
  async () => (await import("./body-limit/filter.ts")).bodyLimitFilter,
);
export const errorPage = new LazyFilter(
  (workload) => workload.errorPages !== undefined,
  async () => (await import("./error-page/filter.ts")).errorPageFilter,
);
export const logMetadata = new LazyFilter(
  logsMetadata,
  async () => (await import("./log-metadata/filter.ts")).logMetadataFilter,
);

/** Requests pass the filters in this order, and responses in reverse order. */
export const HTTP_FILTERS: FilterList = [
  peerAuthn,
  errorPage,
  jwtSanitizer,
  compression,
  oidcSanitizer,
  plugins,
  logMetadata,
  bodyLimit, // before all filters that request the body
  PLUGIN_PHASES.first,
  extAuthz,
  PLUGIN_PHASES.authn,
  jwt,
  oidc,
  logMetadata, // again, with the claims
  PLUGIN_PHASES.authz,
  audit,
  rbac,
  PLUGIN_PHASES.stats,
  rateLimit,
  rls,
  quota,
  PLUGIN_PHASES.router,
  oidcRecheck,
  routeAuthz,
  concurrencyLimit,
];

/** The filter chains of one thread. Each is built on first use, once per port and snapshot. */
export class FilterChains {
  readonly #proxy: ProxyContext;
  readonly #list: FilterList;
  /** Indexed like the list. Undefined for a filter that is not loaded. */
  #factories: readonly (FilterFactory | undefined)[] = [];
  /** The arrays are indexed like snapshot.workloads. */
  readonly #chains = new WeakMap<MeshView, Map<InboundPort, FilterChain>[]>();
  readonly #outbound = new WeakMap<ClientView, FilterChain<OutboundRequest>>();

  constructor(proxy: ProxyContext, list: FilterList) {
    this.#proxy = proxy;
    this.#list = list;
  }

  onSnapshot(snapshot: Snapshot): void {
    this.#factories = this.#list.map((one) =>
      one instanceof LazyFilter ? one.factoryFor(snapshot, this.#proxy) : one,
    );
    for (const factory of this.#factories) factory?.onSnapshot?.(snapshot, this.#proxy);
  }

  onDrainPoll(): void {
    for (const factory of this.#factories) factory?.onDrainPoll?.(this.#proxy);
  }

  of(inbound: Inbound): FilterChain {
    const { view, at, workload } = inbound;
    const workloads = this.#chains.get(view) ?? [];
    const ports = workloads[at.workload] ?? new Map<InboundPort, FilterChain>();
    const known = ports.get(at.port);
    if (known !== undefined) return known;
    const chain = this.#build((one) => one.create(workload, at.port, this.#proxy));
    workloads[at.workload] = ports.set(at.port, chain);
    this.#chains.set(view, workloads);
    return chain;
  }

  ofOutbound(client: ClientView): FilterChain<OutboundRequest> {
    const known = this.#outbound.get(client);
    if (known !== undefined) return known;
    const workload = client.mesh.snapshot.workloads[client.workload ?? -1];
    const chain = this.#build((one) => workload && one.createOutbound?.(workload, this.#proxy));
    this.#outbound.set(client, chain);
    return chain;
  }

  #build<Request extends FilterRequest | OutboundRequest>(
    create: (factory: FilterFactory) => HttpFilter<unknown, Request> | undefined,
  ): FilterChain<Request> {
    const created = this.#factories.map((one) => one && create(one));
    const filters = created.filter((filter) => filter !== undefined);
    return {
      filters,
      afterRouting: filters.filter((filter) => filter.onRouted !== undefined),
      byPosition: this.#factories.map((one, position) => created[position] ?? one?.withoutPolicy),
    };
  }
}
