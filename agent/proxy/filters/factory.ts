// The factory that each HTTP filter exports, and the storage for a filter's per-thread state.
import type { InboundPort, LocalWorkload } from "../../policy/local-workload.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import type { HttpFilter } from "../context/http-filter.ts";
import type { ProxyContext } from "../context/proxy-context.ts";

export interface FilterFactory {
  /** Called once per port and snapshot. Returns undefined if the filter has no policy there. */
  create(workload: LocalWorkload, port: InboundPort, proxy: ProxyContext): HttpFilter | undefined;
  /** Called with each new snapshot, before any request uses it. */
  onSnapshot?(snapshot: Snapshot, proxy: ProxyContext): void;
  /**
   * Replaces the filter for a resumed request if create() returned undefined. It can finish work
   * that began under a policy that was removed during the pause.
   */
  readonly withoutPolicy?: HttpFilter;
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
