// The factory that each HTTP filter exports, and the storage for a filter's per-thread state.
import { assert } from "#agent/base/assert.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type {
  FilterRequest,
  HttpFilter,
  OutboundRequest,
} from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

export type OutboundFilter = HttpFilter<unknown, OutboundRequest>;

export interface FilterFactory {
  /** Called once per port and snapshot. Returns undefined if the filter has no policy there. */
  create(workload: LocalWorkload, port: InboundPort, proxy: ProxyContext): HttpFilter | undefined;
  /** The same for a workload's outbound requests, once per snapshot. */
  createOutbound?(workload: LocalWorkload, proxy: ProxyContext): OutboundFilter | undefined;
  /** Called with each new snapshot, before any request uses it. */
  onSnapshot?(snapshot: Snapshot, proxy: ProxyContext): void;
  /** Called repeatedly while the thread waits to exit, so that the filter can end its own connections. */
  onDrainPoll?(proxy: ProxyContext): void;
  /**
   * Replaces the filter for a resumed request if create() returned undefined. It can finish work
   * that began under a policy that was removed during the pause.
   */
  readonly withoutPolicy?: HttpFilter<unknown, FilterRequest | OutboundRequest>;
}

/**
 * The position in the chain of a filter whose code is loaded only if a policy needs it.
 * agent/thread/snapshots.ts installs the factory before the first such snapshot.
 */
export class LazyFilter {
  /** Absent if the filter needs a part of its thread. That thread then loads it. */
  readonly load: (() => Promise<FilterFactory>) | undefined;
  readonly #isUsedBy: (workload: LocalWorkload) => boolean;
  readonly #installed = new WeakMap<ProxyContext, FilterFactory>();

  constructor(isUsedBy: (workload: LocalWorkload) => boolean, load?: LazyFilter["load"]) {
    this.load = load;
    this.#isUsedBy = isUsedBy;
  }

  /** True if the snapshot needs the filter, and the thread has not installed it. */
  isMissing({ workloads }: Snapshot, proxy: ProxyContext): boolean {
    return !this.#installed.has(proxy) && workloads.some(this.#isUsedBy);
  }

  install(proxy: ProxyContext, factory: FilterFactory): void {
    this.#installed.set(proxy, factory);
  }

  /** Undefined if no snapshot has needed the filter yet. Throws rather than skip a policy. */
  factoryFor(snapshot: Snapshot, proxy: ProxyContext): FilterFactory | undefined {
    assert(!this.isMissing(snapshot, proxy), "a filter is installed before its policy is served");
    return this.#installed.get(proxy);
  }
}

/** Returns an accessor for state that outlives snapshots. Each thread creates it on first use. */
export function perThread<State extends object>(
  create: (proxy: ProxyContext) => State,
): (proxy: ProxyContext) => State {
  const states = new WeakMap<ProxyContext, State>();
  return (proxy) => {
    const known = states.get(proxy);
    if (known !== undefined) return known;
    const state = create(proxy);
    states.set(proxy, state);
    return state;
  };
}
