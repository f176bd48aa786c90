// The HTTP filter chain of inbound and gateway ports: its fixed order, and its construction for a
// port. At a gateway the router (router/) follows the chain.
import type { InboundPort } from "../../policy/local-workload.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import type { Inbound } from "../context/arrival.ts";
import type { FilterChain } from "../context/http-filter.ts";
import type { MeshView } from "../context/mesh-view.ts";
import type { ProxyContext } from "../context/proxy-context.ts";
import { audit } from "./audit.ts";
import { concurrencyLimit } from "./concurrency-limit.ts";
import { extAuthz } from "./ext-authz/filter.ts";
import type { FilterFactory } from "./factory.ts";
import { jwt, jwtSanitizer } from "./jwt.ts";
import { peerAuthn } from "./peer-authn.ts";
import { rateLimit } from "./rate-limit.ts";
import { rbac } from "./rbac.ts";

/** Requests pass the filters in this order, and responses in reverse order (ADR 111). */
export const HTTP_FILTERS: readonly FilterFactory[] = [
  peerAuthn,
  jwtSanitizer,
  extAuthz,
  jwt,
  audit,
  rbac,
  rateLimit,
  concurrencyLimit,
];

/** The filter chains of one thread. Each is built on first use, once per port and snapshot. */
export class FilterChains {
  readonly #proxy: ProxyContext;
  readonly #factories: readonly FilterFactory[];
  /** The arrays are indexed like snapshot.workloads. */
  readonly #chains = new WeakMap<MeshView, Map<InboundPort, FilterChain>[]>();

  constructor(proxy: ProxyContext, factories: readonly FilterFactory[]) {
    this.#proxy = proxy;
    this.#factories = factories;
  }

  onSnapshot(snapshot: Snapshot): void {
    for (const factory of this.#factories) factory.onSnapshot?.(snapshot, this.#proxy);
  }

  of(inbound: Inbound): FilterChain {
    const { view, at } = inbound;
    const workloads = this.#chains.get(view) ?? [];
    const ports = workloads[at.workload] ?? new Map<InboundPort, FilterChain>();
    const known = ports.get(at.port);
    if (known !== undefined) return known;
    const chain = this.#build(inbound);
    workloads[at.workload] = ports.set(at.port, chain);
    this.#chains.set(view, workloads);
    return chain;
  }

  #build({ workload, at }: Inbound): FilterChain {
    const created = this.#factories.map((one) => one.create(workload, at.port, this.#proxy));
    const filters = created.filter((filter) => filter !== undefined);
    return {
      filters,
      afterRouting: filters.filter((filter) => filter.onRouted !== undefined),
      byPosition: this.#factories.map((one, position) => created[position] ?? one.withoutPolicy),
      isExpensive: false,
    };
  }
}
