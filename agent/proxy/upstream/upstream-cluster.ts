// One upstream cluster for one source identity: load balancer, outlier detection, circuit breaker
// limits, and a pool of idle connections per endpoint. It outlives snapshots: it receives each new
// view and keeps its connections.
import { assert } from "#agent/base/assert.ts";
import { hasUnread, isUnfitForReuse } from "#agent/base/net/net.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { isWaypoint } from "#agent/policy/clusters.ts";
import { ACCEPT_QUEUE_POLL } from "#agent/proxy/connection/accept-queues.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import type { PreambleBytes } from "#agent/proxy/connection/upstream-preamble.ts";
import { Balancer } from "#agent/resilience/balancer.ts";
import { isDown, vouchFor } from "#agent/resilience/host-health.ts";
import { LocalityBalancer } from "#agent/resilience/locality-balancer.ts";
import { isEjected, OutlierDetector, type Verdict } from "#agent/resilience/outlier.ts";
import { recentRequests, recordRequest } from "#agent/resilience/recent-requests.ts";
import { RecentSuccesses } from "#agent/resilience/recent-successes.ts";
import { retriesMax } from "#agent/resilience/retry.ts";
import { HttpUpstream, type Target } from "./http-upstream.ts";
import type { ClusterView } from "./view.ts";

/** A request or connection queued for an upstream connection. */
export interface Waiter {
  /** Called when a connection may be available. */
  onAvailable(): void;
}

export const UNLIMITED = 2 ** 31 - 1;
/** Interval at which waiters retry, because another thread's connection may have closed. */
const RECHECK_MS = 16;
/**
 * With maxConnections set, how soon an idle connection is closed when another thread waits for one.
 */
const YIELD_MS = 50;
/** An address that has lost a race is picked last for this long (RFC 8305 4). */
const SLOW_ADDRESS_MS = 10_000;

export class UpstreamCluster {
  view: ClusterView;
  isStale = false;
  /**
   * Increases when the source certificate is renewed. Connections of an older generation close
   * after their current request.
   */
  generation = 0;
  /** When the last connection that fell silent would time out, on the monotonic clock. */
  outageLimitMs = Number.NEGATIVE_INFINITY;
  /** The latest time at which the service may have begun to use a waypoint, on the same clock. */
  waypointSinceMs = Number.NEGATIVE_INFINITY;
  readonly #context: ThreadContext;
  readonly #waiters: Waiter[] = [];
  readonly #sweep: Deadline;
  readonly #recheck: Deadline;
  #balancer: Pick<Balancer, "pick">;
  #detector: OutlierDetector | undefined;
  #successes: RecentSuccesses | undefined;
  /** By endpoint id, the time until which it is picked last. */
  #slowUntilMs: Map<string, number> | undefined;

  constructor(view: ClusterView, context: ThreadContext) {
    this.view = view;
    this.#context = context;
    this.#balancer = this.#newBalancer(view);
    this.#detector = this.#newDetector(view);
    this.#sweep = context.deadline(() => this.#closeIdle());
    this.#recheck = context.deadline(() => this.#wakeWaiters());
  }

  /** Applies the view of a new snapshot. `view.targets` must have no idle connections yet. */
  update(view: ClusterView): void {
    // A ServiceEntry can list an endpoint twice.
    const after = Map.groupBy(view.targets, ({ key }) => key);
    this.#stampNewTargets(view);
    if (!this.view.targets.some(({ endpoint }) => isWaypoint(endpoint)))
      this.waypointSinceMs = this.#context.nowMs();
    const gone: Target[] = [];
    for (const old of this.view.targets) {
      const successor = after.get(old.key)?.shift();
      old.replaceWith(successor);
      if (successor !== undefined) continue;
      closeAll(old.idle);
      gone.push(old);
    }
    this.view = view;
    this.#balancer = this.#newBalancer(view);
    this.#detector = this.#newDetector(view);
    for (const upstream of gone.flatMap(({ open }) => [...open]))
      upstream.endpointGone(view.targets.length > 0);
    if (view.lookups !== undefined && this.#waiters.length > 0) this.#wakeWaiters();
  }

  /** Records when each target first appeared, for slow start. */
  #stampNewTargets({ warmup, targets }: ClusterView): void {
    if (warmup === undefined) return;
    const before = new Map(this.view.targets.map((target) => [target.key, target]));
    const nowMs = this.#context.nowMs();
    const isFirst = before.size === 0;
    for (const target of targets)
      target.sinceMs = before.get(target.key)?.sinceMs ?? (isFirst ? target.sinceMs : nowMs);
  }

  /** True if there is no target yet because a host name is still unresolved. */
  get isAwaitingNames(): boolean {
    const { lookups, targets } = this.view;
    if (lookups === undefined || targets.length > 0) return false;
    return lookups.names.some((name) => this.#context.names.find(name) === undefined);
  }

  /**
   * Calls `onEnd` when the names are resolved, or at the connect timeout. Returns the function that
   * cancels the wait, or undefined if the queue is full.
   */
  awaitNames(onEnd: () => void): (() => void) | undefined {
    const cancel = (): void => {
      deadline.cancel();
      this.leave(waiter);
    };
    const end = (): void => {
      cancel();
      onEnd();
    };
    const deadline = this.#context.deadline(end);
    const waiter: Waiter = {
      onAvailable: () => {
        if (!this.isAwaitingNames || !this.wait(waiter)) end();
      },
    };
    if (!this.wait(waiter)) return undefined;
    deadline.set(this.#context.nowMs() + this.view.limits.connectTimeoutMs);
    return cancel;
  }

  /**
   * Called when the cluster leaves the snapshot. Connections in use close after their current
   * request.
   */
  retire(): void {
    this.isStale = true;
    for (const target of this.view.targets) closeAll(target.idle);
    this.#sweep.cancel();
  }

  /**
   * Returns the position of a target, or -1 if there is none or all are ejected. `hash` comes from
   * `view.hashKey`.
   */
  pick(tried: readonly number[], hash?: number): number {
    const nowMs = this.#context.nowMs();
    const { lookups } = this.view;
    if (lookups !== undefined)
      for (const name of lookups.names) this.#context.names.use(name, nowMs);
    if (this.#slowUntilMs !== undefined) {
      const avoided = [...tried, ...this.#slowPositions(this.#slowUntilMs, nowMs)];
      const position = this.#balancer.pick(nowMs, avoided, hash);
      if (!tried.includes(position)) return position;
    }
    return this.#balancer.pick(nowMs, tried, hash);
  }

  #slowPositions(slow: Map<string, number>, nowMs: number): number[] {
    for (const [id, untilMs] of slow) if (nowMs >= untilMs) slow.delete(id);
    if (slow.size === 0) this.#slowUntilMs = undefined;
    return this.view.targets.flatMap(({ endpoint }, at) => (slow.has(endpoint.id) ? at : []));
  }

  /** True if the targets are addresses that a client would try in turn without the mesh. */
  get hasAddressList(): boolean {
    const { lookups, undeclared, targets } = this.view;
    return (lookups ?? undeclared) !== undefined && targets.length > 1;
  }

  /** See address-race.ts. */
  reportRace(winner: Target, losers: readonly Target[]): void {
    this.#slowUntilMs ??= new Map();
    this.#slowUntilMs.delete(winner.endpoint.id);
    const slowIds = losers.map(({ endpoint }) => endpoint.id);
    for (const id of slowIds) this.#slowUntilMs.set(id, this.#context.nowMs() + SLOW_ADDRESS_MS);
    for (const upstream of this.view.targets.flatMap(({ idle }) => idle)) {
      if (!slowIds.includes(upstream.dialledTarget.endpoint.id)) continue;
      this.forget(upstream);
      upstream.close();
    }
  }

  /**
   * For work that no other endpoint can take: the position of an untried, ejected target, or -1. Below
   * a maxEjectionPercent of 100, those endpoints cannot be ejected in its place.
   */
  pickEjected(tried: readonly number[]): number {
    const { outlier, targets } = this.view;
    if (outlier === undefined || outlier.maxEjectionPercent >= 100) return -1;
    const { slots } = this.#context.deps;
    const nowMs = this.#context.nowMs();
    return targets.findIndex(
      ({ endpoint }, position) =>
        !tried.includes(position) &&
        !isDown(slots, endpoint) &&
        isEjected(slots.read(endpoint.slots.ejectedUntilMs), nowMs),
    );
  }

  /** Returns the positions of all targets with the same locality priority as one of these. */
  withSamePriority(positions: readonly number[]): readonly number[] {
    const { groups = [] } = this.view;
    const found = groups.filter((group) => group.positions.some((at) => positions.includes(at)));
    return groups.flatMap((group) =>
      found.some(({ priority }) => priority === group.priority) ? group.positions : [],
    );
  }

  /** Returns undefined for -1, or if a snapshot has removed the target. */
  target(position: number): Target | undefined {
    return this.view.targets[position];
  }

  get successes(): RecentSuccesses {
    this.#successes ??= new RecentSuccesses();
    return this.#successes;
  }

  report(target: Target, verdict: Verdict): void {
    if (verdict === "success") vouchFor(this.#context.deps.slots, target.endpoint);
    this.#detector?.report(target.endpoint, verdict, this.#context.nowMs());
  }

  /** Takes the most recently used idle connection from `source` that is still usable. */
  takeIdle({ idle }: Target, source: string | undefined): HttpUpstream | undefined {
    for (;;) {
      const upstream = takeSettled(idle, source);
      if (upstream === undefined) return undefined;
      // The next request would take unread bytes for its response.
      if (isUnfitForReuse(upstream.stream) || hasUnread(upstream.stream)) upstream.close();
      else if (!upstream.closeIfExpiring()) return upstream;
    }
  }

  /** Counts a connection against maxConnections. Returns false at the limit. */
  claimConnection(): boolean {
    const slots = this.view.slots;
    if (slots === undefined) return true;
    if (this.#context.deps.slots.hold(slots.connections, 1) <= this.view.limits.maxConnections) {
      return true;
    }
    this.#context.deps.slots.hold(slots.connections, -1);
    return this.#evictIdle() && this.claimConnection();
  }

  /**
   * Counts a connection that was moved from another process. New ones may have used its capacity
   * meanwhile, so twice the limit is allowed.
   */
  claimRestored(): boolean {
    const { slots, limits } = this.view;
    const shared = this.#context.deps.slots;
    if (slots === undefined || shared.hold(slots.connections, 1) <= 2 * limits.maxConnections)
      return true;
    shared.hold(slots.connections, -1);
    return false;
  }

  releaseConnection(): void {
    const slots = this.view.slots;
    if (slots !== undefined) this.#context.deps.slots.hold(slots.connections, -1);
    this.#wakeWaiters();
  }

  /** `preamble` is sent before the first request. */
  dial(target: Target, preamble?: PreambleBytes, source?: string): HttpUpstream {
    return new HttpUpstream(this, target, this.#context, { preamble, source });
  }

  /**
   * Takes back a connection whose exchange finished normally. If given, `keep` stores it instead of
   * the pool, for a pinned connection.
   */
  release(upstream: HttpUpstream, keep?: () => void): void {
    assert(upstream.exchange === undefined, "a connection returns to its pool after its exchange");
    const { maxRequestsPerConnection } = this.view.limits;
    const isSpent = maxRequestsPerConnection > 0 && upstream.requests >= maxRequestsPerConnection;
    const isOld =
      upstream.generation !== this.generation ||
      upstream.isExpired ||
      upstream.stream.multiplexed?.isRetiring === true ||
      upstream.hasHalfClosed;
    if (this.isStale || isSpent || isOld || upstream.isEndpointGone || this.#context.isDraining) {
      upstream.close();
      return;
    }
    upstream.resume();
    if (keep !== undefined) {
      keep();
      return;
    }
    upstream.idleSinceMs = this.#context.recentMs;
    upstream.target.idle.push(upstream);
    if (this.#sweep.slot < 0) this.#scheduleSweep(upstream.idleSinceMs, upstream.idleSinceMs);
    if (this.#waiters.length > 0) this.#wakeWaiters();
  }

  /** Removes a closed idle connection from the pool. */
  forget(upstream: HttpUpstream): void {
    const at = upstream.target.idle.indexOf(upstream);
    if (at >= 0) upstream.target.idle.splice(at, 1);
  }

  /** Queues for a connection. Returns false if the queue is full. */
  wait(waiter: Waiter): boolean {
    const { slots, limits } = this.view;
    if (slots !== undefined) {
      if (this.#context.deps.slots.hold(slots.pending, 1) > limits.maxPendingRequests) {
        this.#context.deps.slots.hold(slots.pending, -1);
        return false;
      }
    }
    this.#waiters.push(waiter);
    if (this.#recheck.slot < 0) this.#recheck.set(this.#context.nowMs() + RECHECK_MS);
    return true;
  }

  leave(waiter: Waiter): void {
    const at = this.#waiters.indexOf(waiter);
    if (at < 0) return;
    this.#waiters.splice(at, 1);
    this.#countWaiter(-1);
  }

  /** Counts an in-flight request, over all threads. Returns false at the limit. */
  claimRequest(): boolean {
    const { slots, limits } = this.view;
    if (slots === undefined) return true;
    const shared = this.#context.deps.slots;
    if (shared.hold(slots.requests, 1) <= limits.maxRequests) {
      if (slots.recent !== undefined) recordRequest(shared, slots.recent, this.#context.nowMs());
      return true;
    }
    shared.hold(slots.requests, -1);
    return false;
  }

  releaseRequest(): void {
    const slots = this.view.slots;
    if (slots !== undefined) this.#context.deps.slots.hold(slots.requests, -1);
  }

  /** Counts a retry, over all threads. Returns false if the retry budget is exhausted. */
  claimRetry(): boolean {
    const { slots, limits } = this.view;
    if (slots === undefined) return true;
    const shared = this.#context.deps.slots;
    const recent = slots.recent && recentRequests(shared, slots.recent, this.#context.nowMs());
    const most = retriesMax(limits, Math.max(shared.read(slots.requests), recent ?? 0));
    if (shared.hold(slots.retries, 1) <= most) return true;
    shared.hold(slots.retries, -1);
    const { metrics } = this.#context.deps;
    metrics.counter("ironmesh_retries_refused_total", { cluster: this.view.name }).add();
    return false;
  }

  releaseRetry(): void {
    const slots = this.view.slots;
    if (slots !== undefined) this.#context.deps.slots.hold(slots.retries, -1);
  }

  /** Counts an endpoint's in-flight requests, for least-request balancing. */
  countActive(target: Target, delta: number): void {
    if (this.view.slots !== undefined) {
      this.#context.deps.slots.hold(target.endpoint.slots.active, delta);
    }
  }

  /**
   * Called when the source identity has a new certificate. Later requests use new connections;
   * in-flight ones are not affected.
   */
  renew(): void {
    this.generation++;
    this.closeIdleNow();
  }

  /** True if the target's host is down and another endpoint's host is up. */
  shouldFailOver(target: Target): boolean {
    return isDown(this.#context.deps.slots, target.endpoint) && this.hasOtherUp(target);
  }

  /** True if the target's host is down and the cluster closes connections in that case. */
  hasLost({ endpoint }: Target): boolean {
    return this.view.endsWithHost === true && isDown(this.#context.deps.slots, endpoint);
  }

  /**
   * Called when a host goes down or recovers. Requests to a dead host fail over without waiting for
   * their timeout.
   */
  hostsChanged(): void {
    for (const target of this.view.targets) {
      if (target.open.size === 0 || !this.shouldFailOver(target)) continue;
      for (const upstream of [...target.open]) upstream.hostDown();
    }
  }

  /** Without another live endpoint, abandoning a connection gains nothing. */
  hasOtherUp(target: Target): boolean {
    const { slots } = this.#context.deps;
    return this.view.targets.some((one) => one !== target && !isDown(slots, one.endpoint));
  }

  closeRetiring(): void {
    for (const { idle } of this.view.targets) {
      const retiring = idle.filter(({ stream }) => stream.multiplexed?.isRetiring === true);
      for (const upstream of retiring) idle.splice(idle.indexOf(upstream), 1);
      closeAll(retiring);
    }
  }

  closeIdleNow(): void {
    for (const target of this.view.targets) closeAll(target.idle);
  }

  #wakeWaiters(): void {
    this.#recheck.cancel();
    // Wake each waiter once. One that finds no connection queues again, so the count bounds the
    // loop.
    for (let remaining = this.#waiters.length; remaining > 0; remaining--) {
      const waiter = this.#waiters.shift();
      if (waiter === undefined) break;
      this.#countWaiter(-1);
      waiter.onAvailable();
    }
    if (this.#waiters.length > 0) this.#recheck.set(this.#context.nowMs() + RECHECK_MS);
  }

  #countWaiter(delta: number): void {
    const slots = this.view.slots;
    if (slots !== undefined) this.#context.deps.slots.hold(slots.pending, delta);
  }

  /**
   * Frees capacity under maxConnections, so that an idle connection to one endpoint does not starve
   * another.
   */
  #evictIdle(): boolean {
    for (const target of this.view.targets) {
      const oldest = target.idle.shift();
      if (oldest === undefined) continue;
      oldest.close();
      return true;
    }
    return false;
  }

  get #isLimited(): boolean {
    return this.view.slots !== undefined && this.view.limits.maxConnections < UNLIMITED;
  }

  /** `oldestMs` is the time since which a connection is idle. */
  #scheduleSweep(nowMs: number, oldestMs: number): void {
    const expiresMs = oldestMs + this.view.limits.idleTimeoutMs;
    const { afterMs, slackMs } = ACCEPT_QUEUE_POLL;
    if (this.#isLimited) this.#sweep.set(Math.min(nowMs + YIELD_MS, expiresMs));
    else if (this.view.isLocalApp && nowMs + afterMs + slackMs < expiresMs)
      this.#sweep.set(nowMs + afterMs, slackMs);
    else this.#sweep.set(expiresMs);
  }

  /** True if only other threads are waiting, so our idle connections block them. */
  get #mustYield(): boolean {
    const slots = this.view.slots;
    if (slots === undefined || !this.#isLimited || this.#waiters.length > 0) return false;
    return this.#context.deps.slots.read(slots.pending) > 0;
  }

  /** True if our idle connections may keep a local app from accepting others. */
  #blocksApp(nowMs: number): boolean {
    const app = this.view.isLocalApp && this.view.targets[0]?.dialOpaque;
    return app !== undefined && this.#context.acceptQueues.isStalled(app, nowMs);
  }

  #closeIdle(): void {
    const nowMs = this.#context.nowMs();
    const { idleTimeoutMs } = this.view.limits;
    const overdueMs = this.#mustYield || this.#blocksApp(nowMs) ? nowMs : nowMs - idleTimeoutMs;
    let oldestMs = Number.POSITIVE_INFINITY;
    for (const { idle } of this.view.targets) {
      while (idle[0] !== undefined && idle[0].idleSinceMs <= overdueMs) idle.shift()?.close();
      oldestMs = Math.min(oldestMs, idle[0]?.idleSinceMs ?? oldestMs);
    }
    if (oldestMs !== Number.POSITIVE_INFINITY) this.#scheduleSweep(nowMs, oldestMs);
  }

  #newBalancer(view: ClusterView): Pick<Balancer, "pick"> {
    const endpoints = view.targets.map((target) => target.endpoint);
    const config = {
      balancer: view.balancer,
      endpoints,
      outlier: view.outlier,
      hashTableSize: view.hashTableSize,
      warmup: view.warmup && {
        ...view.warmup,
        since: view.targets.map(({ sinceMs }) => sinceMs),
      },
    };
    const { deps } = this.#context;
    return view.groups === undefined
      ? new Balancer(config, deps)
      : new LocalityBalancer(config, view.groups, deps);
  }

  #newDetector(view: ClusterView): OutlierDetector | undefined {
    if (view.outlier === undefined) return undefined;
    const endpoints = view.targets.map((target) => target.endpoint);
    const { slots, log, metrics } = this.#context.deps;
    return new OutlierDetector(
      { policy: view.outlier, endpoints },
      {
        slots,
        onEject: ({ endpoint, forMs }) => {
          metrics.counter("ironmesh_endpoint_ejections_total", { cluster: view.name }).add();
          log.warn("endpoint ejected", { cluster: view.name, endpoint: endpoint.id, forMs });
        },
      },
    );
  }
}

function takeSettled(idle: HttpUpstream[], source: string | undefined): HttpUpstream | undefined {
  for (let at = idle.length - 1; at >= 0; at--) {
    const upstream = idle[at] as HttpUpstream;
    if (upstream.source !== source || upstream.stream.multiplexed?.isSettling === true) continue;
    return at === idle.length - 1 ? idle.pop() : idle.splice(at, 1)[0];
  }
  return undefined;
}

function closeAll(idle: HttpUpstream[]): void {
  for (const upstream of idle.splice(0)) upstream.close();
}
