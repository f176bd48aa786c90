// Runs a filter chain on the requests of one caller, and applies the filters' results to the
// forwarding plan. A request that no filter pauses, mutates or watches causes no allocation here.

import { networkOf } from "#agent/base/net/ip-text.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { type Caller, headerReader, type RequestView } from "#agent/policy/request-view.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type {
  ChainRequest,
  DenialReason,
  FilterChain,
  FilterResponse,
  HeaderMutation,
  HttpFilter,
  RequestMutation,
} from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { type ActiveRequest, FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { withDecision } from "#agent/proxy/http/request/denial.ts";
import {
  type FieldPlan,
  type ForwardPlan,
  type LocalReply,
  localReply,
} from "#agent/proxy/http/request/traffic-plan.ts";
import { NO_WATCHERS, type RequestWatcher } from "#agent/proxy/http/request-watcher.ts";
import type { StreamFilter } from "#agent/proxy/http/stream-filter.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import {
  mutatedFields,
  mutatedHeader,
  mutateHead,
  overriddenBy,
  withMutations,
  withOverrides,
} from "./mutations.ts";

const NO_NAMES: readonly string[] = [];

/** Filters never see it. */
const NO_STATE = new FilterState();

type ResponseWatcher = (response: FilterResponse) => void;

/** Valid for one snapshot. A subclass implements `Request`. */
export abstract class FilterManager<Request extends ChainRequest> implements ChainRequest {
  readonly caller: Caller;
  readonly head: RequestHead;
  clientKey: string;
  view: RequestView;
  active: ActiveRequest | undefined;
  overridden = NO_NAMES;
  filterState = NO_STATE;
  router: ChainRequest["router"];
  protected readonly proxy: ProxyContext;
  protected readonly chain: FilterChain<Request>;
  /** The subclass itself, as its filters see it. */
  protected abstract readonly request: Request;
  /** In response order. */
  #watchers: readonly ResponseWatcher[] | undefined;
  /** The position of the running filter. Maintained only for a resumed request. */
  #position = 0;

  constructor(proxy: ProxyContext, chain: FilterChain<Request>, caller: Caller) {
    this.proxy = proxy;
    this.chain = chain;
    this.caller = caller;
    this.head = proxy.headView.head;
    this.clientKey = caller.identity ?? networkOf(caller.address);
    this.view = proxy.headView;
  }

  /**
   * Runs the chain on the thread's current request head. Returns undefined if all filters allow the
   * request; the handler must then route it and call finish().
   */
  run(active: ActiveRequest): LocalReply | Pause | undefined {
    this.active = active;
    active.filterState.watchers = NO_WATCHERS; // those from before a pause
    const result = this.#run(active.filterState);
    this.active = undefined;
    return result;
  }

  #run(state: FilterState): LocalReply | Pause | undefined {
    const { headView } = this.proxy;
    headView.token = undefined;
    this.begin(headView, state);
    if (state.pause !== undefined) return this.#resume();
    const { filters, byPosition } = this.chain;
    for (let i = 0; i < filters.length; i++) {
      const filter = filters[i] as HttpFilter<unknown, Request>;
      const result = filter.onRequest(this.request);
      if (result !== undefined) return this.#stop(result, byPosition.indexOf(filter));
    }
    return undefined;
  }

  #resume(): LocalReply | Pause | undefined {
    const { byPosition } = this.chain;
    for (this.#position = 0; this.#position < byPosition.length; this.#position++) {
      const result = byPosition[this.#position]?.onRequest(this.request);
      if (result !== undefined) return this.#stop(result, this.#position);
    }
    return undefined;
  }

  #stop(result: LocalReply | Pause, position: number): LocalReply | Pause {
    if (result.is === "paused") this.#onPaused(position);
    else this.#markPassed(position); // the router may still pause the reply to a preflight request
    const stopped = this.#watched(result);
    this.reset();
    return stopped;
  }

  /** `position` is that of the filter which pauses the request. The router follows all filters. */
  #onPaused(position: number): void {
    this.#markPassed(position);
    for (let i = 0; i <= position; i++) this.chain.byPosition[i]?.onPaused?.(this.filterState);
  }

  #markPassed(position: number): void {
    this.filterState.passedCount = Math.max(this.filterState.passedCount, position);
  }

  #watched(result: LocalReply | Pause): LocalReply | Pause {
    const watchers = this.#watchers;
    return watchers === undefined || result.is === "paused"
      ? result
      : watchedReply(result, watchers);
  }

  /** Prepares for one pass through the chain. */
  protected begin(view: RequestView, state: FilterState): void {
    this.reset();
    this.view = view;
    this.filterState = state;
  }

  protected reset(): void {
    this.view = this.proxy.headView;
    this.filterState = NO_STATE;
    this.overridden = NO_NAMES;
    this.#watchers = undefined;
  }

  /** Takes the routing result of an allowed request, and returns it with the filters' changes. */
  finish(routed: ForwardPlan | LocalReply | Pause): ForwardPlan | LocalReply | Pause {
    const { afterRouting, byPosition } = this.chain;
    if (routed.is === "paused") this.#onPaused(byPosition.length);
    else
      for (let i = 0; i < afterRouting.length; i++) {
        const reply = afterRouting[i]?.onRouted?.(this.request);
        if (reply !== undefined) return this.#watched(reply);
      }
    return routed.is === "forward" ? this.#planFrom(routed) : this.#watched(routed);
  }

  #planFrom(routed: ForwardPlan): ForwardPlan {
    const { overridden } = this;
    const plan = overridden === NO_NAMES ? routed : withOverrides(routed, overridden, this.head);
    return this.#watchers === undefined ? plan : watchedPlan(plan, this.#watchers);
  }

  // ---- ChainRequest, used by the filters

  get from(): Stream | undefined {
    return this.active?.from;
  }

  get streamFilters(): readonly StreamFilter[] {
    return this.filterState.pipeline.filters;
  }

  addStreamFilter(filter: StreamFilter, position: "first" | "last"): void {
    this.filterState.pipeline.add(filter, position);
  }

  watch(watcher: RequestWatcher): void {
    this.filterState.watch(watcher);
  }

  get hasPassed(): boolean {
    return this.filterState.passedCount > this.#position;
  }

  mutate(mutation: RequestMutation): LocalReply | undefined {
    const names = overriddenBy(mutation);
    if (names.length > 0) this.overridden = [...new Set([...this.overridden, ...names])];
    return mutateHead(this.head, mutation) ? undefined : localReply(FAILURES.head_too_long);
  }

  watchResponse<State>(filter: Pick<HttpFilter<State>, "onResponse">, state: State): void {
    const watcher: ResponseWatcher = (response) => filter.onResponse?.(response, state);
    this.#watchers = [watcher, ...(this.#watchers ?? [])];
  }

  abstract recordDenial(why: DenialReason, view?: RequestView): string;

  deny(reply: LocalReply, why: DenialReason): LocalReply {
    return withDecision(reply, this.recordDenial(why), why);
  }
}

function watchedPlan(plan: ForwardPlan, watchers: readonly ResponseWatcher[]): ForwardPlan {
  const filterResponse = (head: ResponseHead, fields: FieldPlan): FieldPlan =>
    withMutations(
      fields,
      mutationsBy(watchers, head.status, (name) => head.joined(name)),
    );
  return { ...plan, filterResponse, filterReply: (reply) => watchedReply(reply, watchers) };
}

function watchedReply(reply: LocalReply, watchers: readonly ResponseWatcher[]): LocalReply {
  const mutations = mutationsBy(watchers, reply.status, headerReader(reply.fields).header);
  return {
    ...reply,
    fields: mutations.reduce((seen, one) => mutatedFields(seen, one), reply.fields),
  };
}

function mutationsBy(
  watchers: readonly ResponseWatcher[],
  status: number,
  header: FilterResponse["header"],
): readonly HeaderMutation[] {
  const mutations: HeaderMutation[] = [];
  const response: FilterResponse = {
    status,
    header: (name) => mutatedHeader(name, header(name), mutations),
    mutate: (mutation) => void mutations.push(mutation),
  };
  for (const watcher of watchers) watcher(response);
  return mutations;
}
