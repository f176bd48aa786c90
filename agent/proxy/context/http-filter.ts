// The interface between an HTTP filter and the proxy. agent/proxy/filters/chain.ts lists the
// filters, and docs/development/adding-a-filter.md shows how to add one.

import type { OriginalDestination, Stream } from "#agent/base/net/net.ts";
import type { Denial } from "#agent/observe/logs/denial-log.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import type { HeaderField, HttpRoute } from "#agent/policy/routing.ts";
import type { Service } from "#agent/policy/snapshot.ts";
import type { QueryEdits } from "#agent/protocol/ext-authz/check.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import type { ActiveRequest, FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";
import type { RequestWatcher } from "#agent/proxy/http/request-watcher.ts";
import type { StreamFilter } from "#agent/proxy/http/stream-filter.ts";
import type { Inbound } from "./arrival.ts";
import type { ClientView } from "./mesh-view.ts";

/**
 * One step of a filter chain. One instance serves all clients of an inbound or gateway port, or all
 * outbound requests of a workload, under one snapshot. `State` is the data that the filter carries
 * from a request to its response.
 */
export interface HttpFilter<State = unknown, Request = FilterRequest> {
  /**
   * Returns undefined to continue, a LocalReply to respond without the upstream, or a Pause to
   * wait. After a pause the whole chain runs again, under the snapshot that is current then.
   */
  onRequest(request: Request): LocalReply | Pause | undefined;
  /**
   * Called after all filters and the router have read the request, in the same event as
   * onRequest(). Only this hook may cut bytes from the head, because a pause parses them again.
   * A reply replaces the router's result.
   */
  onRouted?(request: Request): LocalReply | undefined;
  /**
   * Called if this filter, a later one or the router pauses the request, in the same event as
   * onRequest(). A result from a cache must be added to `state`, because the cache may drop it.
   */
  onPaused?(state: FilterState): void;
  /**
   * Receives the final response head or local reply, if onRequest() called watchResponse(). Filters
   * run in reverse order. 1xx responses and retried responses bypass this hook.
   */
  onResponse?(response: FilterResponse, state: State): void;
  /**
   * Checks a tunnel's original request when the tunnel opens, and after each snapshot change. A
   * reply closes the tunnel. `request.head` is not valid here.
   */
  onTunnel?(request: Request): LocalReply | undefined;
}

/**
 * The current request. The object is reused for all requests of one caller to one port, so a filter
 * must copy any value that it needs after the hook returns.
 */
export interface ChainRequest {
  /** The connection's peer. For an outbound request, the workload itself. */
  readonly caller: Caller;
  /** The client's identity or network, for fair sharing of limited capacity. */
  readonly clientKey: string;
  /** The client's connection or HTTP/2 stream. Undefined in onTunnel(). */
  readonly from: Stream | undefined;
  /** The body's size so far and the log entry. Defined in onRequest(). */
  readonly active: ActiveRequest | undefined;
  /** The stream filters so far, also those from before a pause. */
  readonly streamFilters: readonly StreamFilter[];
  /** The parsed head, with the mutations of earlier filters. */
  readonly head: RequestHead;
  /** The request as policies see it. */
  readonly view: RequestView;
  /** Headers that the agent no longer writes itself, because a mutation has set or removed them. */
  readonly overridden: readonly string[];
  /** Lasts through the request's pauses, and has each pause that has ended. */
  readonly filterState: FilterState;
  /** True if the request passed this filter before a later filter paused it. Do not count it twice. */
  readonly hasPassed: boolean;
  /** Undefined at an inbound port, which has no routes. */
  readonly router: RouteFinder | undefined;
  /**
   * Changes the request for later filters, the router and the upstream. If the head gets too large,
   * returns the 431 that the filter must return.
   */
  mutate(mutation: RequestMutation): LocalReply | undefined;
  /** Adds a filter for whole messages, next to the client (`first`) or to the upstream. */
  addStreamFilter(filter: StreamFilter, position: "first" | "last"): void;
  /** Subscribes to the request's further events. Repeat it after a pause. */
  watch(watcher: RequestWatcher): void;
  /** Subscribes `filter` to this request's response. Other requests pay nothing for the hook. */
  watchResponse<State>(filter: Pick<HttpFilter<State>, "onResponse">, state: State): void;
  /**
   * Records a denial for `meshctl explain`, and returns its decision id. With a copy of the request
   * as `view`, it may be called after the hook has returned.
   */
  recordDenial(why: DenialReason, view?: RequestView): string;
  /** Records a denial, and returns `reply` with the decision id. */
  deny(reply: LocalReply, why: DenialReason): LocalReply;
}

/** A request to an inbound or gateway port. */
export interface FilterRequest extends ChainRequest {
  readonly inbound: Inbound;
  /** True if the caller is a trusted proxy, whose requests can come from different clients. */
  readonly isProxied: boolean;
}

/** A request that a local workload sends. The filters see it before the router. */
export interface OutboundRequest extends ChainRequest {
  readonly client: ClientView;
  /** The address that the workload has dialled. */
  readonly original: OriginalDestination;
  /** The service that the address or else the Host names. Undefined for passthrough traffic. */
  readonly service: Service | undefined;
  /**
   * Lets the Host select the service, after a filter has changed it. If it names no service that the
   * workload can see on this port, the destination stays, or REGISTRY_ONLY gives the returned reply.
   */
  routeByHost(): LocalReply | undefined;
}

export interface RouteFinder {
  /** Returns the route that a request would take, without any effect. */
  routeFor(request: RequestView): HttpRoute | undefined;
  /** Returns the authorizers that the routes demand for the current request. Only at a gateway. */
  authorizers?(head: RequestHead): readonly ExtAuthzProvider[];
}

export type DenialReason = Pick<Denial, "cause" | "by">;

/** A response head on its way to the client. Valid only during onResponse(). */
export interface FilterResponse {
  readonly status: number;
  /** The upstream's values after the mutations so far, joined with ",". Undefined if absent. */
  header(lowerCaseName: string): string | undefined;
  mutate(mutation: HeaderMutation): void;
}

/**
 * Applied in Envoy's order: set, add, append, remove. Names are in lower case. The filter must
 * validate untrusted names and values, and must not change framing or hop-by-hop headers.
 */
export interface HeaderMutation {
  readonly set?: readonly HeaderField[];
  readonly add?: readonly HeaderField[];
  readonly remove?: readonly string[];
}

export interface RequestMutation extends HeaderMutation {
  /** Added only if the request already has that header. */
  readonly append?: readonly HeaderField[];
  readonly query?: QueryEdits | undefined;
}

/** The filters of one port, or of one workload's outbound requests, under one snapshot. */
export interface FilterChain<Request = FilterRequest> {
  /** The filters that have a policy on the port, in order. */
  readonly filters: readonly HttpFilter<unknown, Request>[];
  /** Those of `filters` that have onRouted(). */
  readonly afterRouting: readonly HttpFilter<unknown, Request>[];
  /** The filters for a resumed request, indexed by a position that is the same in all snapshots. */
  readonly byPosition: readonly (HttpFilter<unknown, Request> | undefined)[];
}
