// Runs a port's filter chain on the requests of one caller, and applies the filters' results to the
// forwarding plan. A request that no filter pauses, mutates or watches causes no allocation here.
import { networkOf } from "../../base/net/ip-text.ts";
import type { Stream } from "../../base/net/net.ts";
import { clientAddress } from "../../policy/authz/client-address.ts";
import { matchingSteps } from "../../policy/match/matching-steps.ts";
import { type Caller, headerReader, type RequestView } from "../../policy/request-view.ts";
import type { RequestHead, ResponseHead } from "../../protocol/http1/head.ts";
import type { Share } from "../../resilience/fair-shares.ts";
import { deniedAt, type Inbound } from "../context/arrival.ts";
import type {
  DenialReason,
  FilterChain,
  FilterRequest,
  FilterResponse,
  HeaderMutation,
  HttpFilter,
  RequestMutation,
} from "../context/http-filter.ts";
import { isGateway } from "../context/identity-headers.ts";
import type { ProxyContext } from "../context/proxy-context.ts";
import type { Pause } from "../http/paused-request.ts";
import { withDecision } from "../http/request/denial.ts";
import {
  type FieldPlan,
  type ForwardPlan,
  type LocalReply,
  localReply,
} from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import {
  mutatedFields,
  mutatedHeader,
  mutateHead,
  overriddenBy,
  withMutations,
  withOverrides,
} from "./mutations.ts";

const NO_NAMES: readonly string[] = [];

/** Up to 80 µs, or the time to proxy a few requests. */
const CHEAP_STEPS_MAX = 2_000;

/** The chain position of the filter that returned each pause. */
const pausedAt = new WeakMap<Pause, number>();

type ResponseWatcher = (response: FilterResponse) => void;

/** Valid for one snapshot. */
export class FilterManager implements FilterRequest {
  readonly inbound: Inbound;
  readonly caller: Caller;
  /** Mesh members other than gateways are never trusted, because they could write any address. */
  readonly isProxied: boolean;
  readonly head: RequestHead;
  clientKey: string;
  view: RequestView;
  from: Stream | undefined;
  overridden = NO_NAMES;
  pause: Pause | undefined;
  share: Share | undefined;
  readonly #proxy: ProxyContext;
  readonly #chain: FilterChain;
  /** In response order. */
  #watchers: readonly ResponseWatcher[] | undefined;
  /** The position of the running filter. Maintained only for a resumed request. */
  #position = 0;

  constructor(proxy: ProxyContext, inbound: Inbound, caller: Caller) {
    this.#proxy = proxy;
    this.#chain = proxy.filterChain(inbound);
    this.inbound = inbound;
    this.caller = caller;
    this.isProxied =
      inbound.reached.trustedProxies !== undefined &&
      (caller.identity === undefined || isGateway(inbound, caller));
    this.head = proxy.headView.head;
    this.clientKey = caller.identity ?? networkOf(caller.address);
    this.view = proxy.headView;
  }

  get isExpensive(): boolean {
    return this.#chain.isExpensive;
  }

  /** The network of the client that trusted proxies name for the current request. */
  get client(): string | undefined {
    return this.isProxied ? this.clientKey : undefined;
  }

  /**
   * Runs the chain on the thread's current request head. Returns undefined if all filters allow the
   * request; the handler must then route it and call finish().
   */
  run(pause: Pause | undefined, from: Stream): LocalReply | Pause | undefined {
    const before = matchingSteps.total;
    this.from = from;
    const result = this.#run(pause);
    this.from = undefined;
    if (matchingSteps.total - before > CHEAP_STEPS_MAX) this.#chain.isExpensive = true;
    return result;
  }

  #run(pause: Pause | undefined): LocalReply | Pause | undefined {
    const { headView } = this.#proxy;
    headView.user = undefined;
    this.#reset(headView, pause);
    if (this.isProxied) this.#identifyClient();
    if (pause !== undefined) return this.#resume();
    const { filters, byPosition } = this.#chain;
    for (let i = 0; i < filters.length; i++) {
      const filter = filters[i] as HttpFilter;
      const result = filter.onRequest(this);
      if (result !== undefined) return this.#stop(result, byPosition.indexOf(filter));
    }
    return undefined;
  }

  #resume(): LocalReply | Pause | undefined {
    const { byPosition } = this.#chain;
    for (this.#position = 0; this.#position < byPosition.length; this.#position++) {
      const result = byPosition[this.#position]?.onRequest(this);
      if (result !== undefined) return this.#stop(result, this.#position);
    }
    return undefined;
  }

  #stop(result: LocalReply | Pause, position: number): LocalReply | Pause {
    if (result.is === "paused") pausedAt.set(result, position);
    const stopped = this.#watched(result);
    this.#reset(this.#proxy.headView, undefined);
    return stopped;
  }

  #watched(result: LocalReply | Pause): LocalReply | Pause {
    const watchers = this.#watchers;
    return watchers === undefined || result.is === "paused"
      ? result
      : watchedReply(result, watchers);
  }

  #reset(view: RequestView, pause: Pause | undefined): void {
    this.view = view;
    this.pause = pause;
    this.overridden = NO_NAMES;
    this.#watchers = undefined;
  }

  #identifyClient(): void {
    const { caller, inbound, view } = this;
    const address = clientAddress({ caller, destination: inbound.reached, request: view });
    this.clientKey = networkOf(address);
  }

  /** Takes the routing result of an allowed request, and returns it with the filters' changes. */
  finish(routed: ForwardPlan | LocalReply | Pause): ForwardPlan | LocalReply | Pause {
    const { afterRouting } = this.#chain;
    if (routed.is !== "paused")
      for (let i = 0; i < afterRouting.length; i++) afterRouting[i]?.onRouted?.(this);
    const result = routed.is === "forward" ? this.#planFrom(routed) : this.#watched(routed);
    // A pause can hold a buffered body, which must not stay alive until the next request.
    if (this.pause !== undefined) this.#reset(this.#proxy.headView, undefined);
    return result;
  }

  #planFrom(routed: ForwardPlan): ForwardPlan {
    const { share, overridden } = this;
    let plan = routed.share === share ? routed : { ...routed, share };
    if (overridden !== NO_NAMES) plan = withOverrides(plan, overridden, this.head);
    return this.#watchers === undefined ? plan : watchedPlan(plan, this.#watchers);
  }

  /** Returns whether the request that opened a tunnel is still allowed. */
  reauthorize(request: RequestView): boolean {
    const { workload, reached: destination, serverName } = this.inbound;
    // Runs without an audit filter too, so that the log notices a policy that is added later.
    const attributes = { caller: this.caller, destination, request, serverName };
    this.#proxy.policyLog.recordTunnel(workload, attributes);
    this.#reset(request, undefined);
    if (this.isProxied) this.#identifyClient();
    const isAllowed = this.#chain.filters.every((filter) => filter.onTunnel?.(this) === undefined);
    this.#reset(this.#proxy.headView, undefined);
    return isAllowed;
  }

  // ---- FilterRequest, used by the filters

  get hasPassed(): boolean {
    for (let pause = this.pause; pause !== undefined; pause = pause.before)
      if ((pausedAt.get(pause) ?? 0) > this.#position) return true;
    return false;
  }

  mutate(mutation: RequestMutation): LocalReply | undefined {
    const names = overriddenBy(mutation);
    if (names.length > 0) this.overridden = [...new Set([...this.overridden, ...names])];
    return mutateHead(this.head, mutation) ? undefined : localReply(FAILURES.head_too_long);
  }

  watchResponse<State>(filter: HttpFilter<State>, state: State): void {
    const watcher: ResponseWatcher = (response) => filter.onResponse?.(response, state);
    this.#watchers = [watcher, ...(this.#watchers ?? [])];
  }

  recordDenial(why: DenialReason): string {
    const { inbound, caller, view: request } = this;
    const about = { ...deniedAt(inbound), caller, request, serverName: inbound.serverName };
    return this.#proxy.deps.decisions.record({ ...why, ...about });
  }

  deny(reply: LocalReply, why: DenialReason): LocalReply {
    return withDecision(reply, this.recordDenial(why));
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
