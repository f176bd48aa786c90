// The filter manager of one caller at an inbound or gateway port.
import { networkOf } from "#agent/base/net/ip-text.ts";
import type { GroupCounters } from "#agent/observe/calls/call-recorder.ts";
import { clientAddress } from "#agent/policy/authz/client-address.ts";
import { policiesReadPath } from "#agent/policy/lookup/path-readers.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import { deniedAt, type Inbound } from "#agent/proxy/context/arrival.ts";
import type { DenialReason, FilterRequest } from "#agent/proxy/context/http-filter.ts";
import { isGateway } from "#agent/proxy/context/identity-headers.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { inboundConnection } from "#agent/proxy/context/recorded-connection.ts";
import { FilterState } from "#agent/proxy/http/filter-state.ts";
import { FilterManager } from "./filter-manager.ts";

export class InboundFilters extends FilterManager<FilterRequest> implements FilterRequest {
  readonly inbound: Inbound;
  /** Mesh members other than gateways are never trusted, because they could write any address. */
  readonly isProxied: boolean;
  protected readonly request: FilterRequest = this;
  #recorded: GroupCounters | undefined;

  constructor(proxy: ProxyContext, inbound: Inbound, caller: Caller) {
    super(proxy, proxy.filterChain(inbound), caller);
    this.inbound = inbound;
    this.isProxied =
      inbound.reached.trustedProxies !== undefined &&
      (caller.identity === undefined || isGateway(inbound, caller));
  }

  /** The network of the client that trusted proxies name for the current request. */
  get client(): string | undefined {
    return this.isProxied ? this.clientKey : undefined;
  }

  get isEmpty(): boolean {
    return this.chain.filters.length === 0;
  }

  /** True if a filter reads the path of the thread's current request. */
  readsPath(): boolean {
    const { caller, inbound, proxy } = this;
    const input = { caller, destination: inbound.reached, request: proxy.headView };
    return policiesReadPath(inbound.workload, input);
  }

  /** Adds the current request to the call record. Call it before a filter can change the request. */
  record(): void {
    const { calls, context } = this.proxy;
    const { isDrained, outboundPort } = this.inbound.workload;
    if (isDrained) context.drainedCallsMs.set(outboundPort, context.nowMs());
    if (this.#recorded?.isExpired !== false)
      this.#recorded = calls.group(inboundConnection(this.inbound, this.caller, "http"));
    calls.addRequest(this.#recorded, this.head);
  }

  protected override begin(view: RequestView, state: FilterState): void {
    super.begin(view, state);
    if (!this.isProxied) return;
    const { caller, inbound } = this;
    const address = clientAddress({ caller, destination: inbound.reached, request: view });
    this.clientKey = networkOf(address);
  }

  /** Returns whether the request that opened a tunnel is still allowed. */
  reauthorize(request: RequestView): boolean {
    const { workload, reached: destination, serverName } = this.inbound;
    // Runs without an audit filter too, so that the log notices a policy that is added later.
    const attributes = { caller: this.caller, destination, request, serverName };
    this.proxy.policyLog.recordTunnel(workload, attributes);
    this.begin(request, new FilterState());
    const isAllowed = this.chain.filters.every((filter) => filter.onTunnel?.(this) === undefined);
    this.reset();
    return isAllowed;
  }

  recordDenial(why: DenialReason, request = this.view): string {
    const { inbound, caller } = this;
    const about = { ...deniedAt(inbound), caller, request, serverName: inbound.serverName };
    return this.proxy.deps.decisions.record({ ...why, ...about });
  }
}
