// One cluster as one source identity sees it: balancer, outlier counts, limits, and a pool of idle connections an endpoint.
// It outlives snapshots: a swap hands it the new view and it keeps its connections.
import type { Deadline } from "../../base/timer-wheel.ts";
import { Balancer } from "../../resilience/balancer.ts";
import { isDown, vouchFor } from "../../resilience/host-health.ts";
import { LocalityBalancer } from "../../resilience/locality-balancer.ts";
import { OutlierDetector, type Verdict, verdictOf } from "../../resilience/outlier.ts";
import { recentRequests, recordRequest } from "../../resilience/recent-requests.ts";
import { retriesMax } from "../../resilience/retry.ts";
import type { ThreadContext } from "../connection/thread-context.ts";
import type { PreambleBytes } from "../connection/upstream-preamble.ts";
import { HttpUpstream, type Target } from "./http-upstream.ts";
import type { ClusterView } from "./view.ts";

/** Who waits for a connection to become free. */
export interface Waiter {
  /** A connection may be had now. */
  onAvailable(): void;
}

export const UNLIMITED = 2 ** 31 - 1;
/** Another thread's connection may have closed: who waits looks again this often. */
const RECHECK_MS = 16;
/** Under maxConnections, how soon an idle connection is given up when another thread waits for one. */
const YIELD_MS = 50;

export class UpstreamCluster {
  view: ClusterView;
  isStale = false;
  /** Connections of an earlier one end with their request: they were made with a certificate that has been replaced. */
  generation = 0;
  readonly #context: ThreadContext;
  readonly #waiters: Waiter[] = [];
  readonly #sweep: Deadline;
  readonly #recheck: Deadline;
  #balancer: Pick<Balancer, "pick">;
  #detector: OutlierDetector | undefined;

  constructor(view: ClusterView, context: ThreadContext) {
    this.view = view;
    this.#context = context;
    this.#balancer = this.#newBalancer(view);
    this.#detector = this.#newDetector(view);
    this.#sweep = context.deadline(() => this.#closeIdle());
    this.#recheck = context.deadline(() => this.#wakeWaiters());
  }

  /** Takes the view of a new snapshot. `view.targets` begin without idle connections. */
  update(view: ClusterView): void {
    const after = new Map(view.targets.map((target) => [target.key, target]));
    this.#stampNewTargets(view);
    const gone: Target[] = [];
    for (const old of this.view.targets) {
      const successor = after.get(old.key);
      old.successor = successor;
      old.isGone = successor === undefined;
      if (successor === undefined) {
        closeAll(old.idle);
        gone.push(old);
        continue;
      }
      for (const upstream of old.idle) upstream.target = successor;
      successor.idle.push(...old.idle.splice(0));
      for (const upstream of old.open) successor.open.add(upstream);
    }
    this.view = view;
    this.#balancer = this.#newBalancer(view);
    this.#detector = this.#newDetector(view);
    if (view.targets.length > 0)
      for (const { open } of gone) for (const upstream of [...open]) upstream.endpointGone();
    if (view.lookups !== undefined && this.#waiters.length > 0) this.#wakeWaiters();
  }

  /** Each began when it first came. */
  #stampNewTargets({ warmup, targets }: ClusterView): void {
    if (warmup === undefined) return;
    const before = new Map(this.view.targets.map((target) => [target.key, target]));
    const nowMs = this.#context.nowMs();
    const isFirst = before.size === 0;
    for (const target of targets)
      target.sinceMs = before.get(target.key)?.sinceMs ?? (isFirst ? target.sinceMs : nowMs);
  }

  /** No target yet, but there may be some soon: a host name of it was not looked up before. */
  get isAwaitingNames(): boolean {
    const { lookups, targets } = this.view;
    if (lookups === undefined || targets.length > 0) return false;
    return lookups.names.some((name) => this.#context.names.find(name) === undefined);
  }

  /** No snapshot names it any more: connections in use end with their request. */
  retire(): void {
    this.isStale = true;
    for (const target of this.view.targets) closeAll(target.idle);
    this.#sweep.cancel();
  }

  /** Position of a target, or -1 when all are ejected or there is none. `hash`: by `view.hashKey`. */
  pick(tried: readonly number[], hash?: number): number {
    const nowMs = this.#context.nowMs();
    const { lookups } = this.view;
    if (lookups !== undefined)
      for (const name of lookups.names) this.#context.names.use(name, nowMs);
    return this.#balancer.pick(nowMs, tried, hash);
  }

  /** Positions of all targets that are as near to the caller as one of these. */
  withSamePriority(positions: readonly number[]): readonly number[] {
    const { groups = [] } = this.view;
    const found = groups.filter((group) => group.positions.some((at) => positions.includes(at)));
    return groups.flatMap((group) =>
      found.some(({ priority }) => priority === group.priority) ? group.positions : [],
    );
  }

  /** Undefined when a snapshot took it away meanwhile, and for -1. */
  target(position: number): Target | undefined {
    return this.view.targets[position];
  }

  reportStatus(target: Target, status: number): void {
    this.report(target, verdictOf(status, this.view.outlier?.errorCodes));
  }

  report(target: Target, verdict: Verdict): void {
    if (verdict === "success") vouchFor(this.#context.deps.slots, target.endpoint);
    this.#detector?.report(target.endpoint, verdict, this.#context.nowMs());
  }

  /** An idle connection, the one that was used last. */
  takeIdle({ idle }: Target): HttpUpstream | undefined {
    if (idle.at(-1)?.stream.isSettling !== true) return idle.pop();
    const at = idle.findLastIndex(({ stream }) => stream.isSettling !== true);
    return at < 0 ? undefined : idle.splice(at, 1)[0];
  }

  /** Counts a connection, if one more is allowed. */
  claimConnection(): boolean {
    const slots = this.view.slots;
    if (slots === undefined) return true;
    if (this.#context.deps.slots.hold(slots.connections, 1) <= this.view.limits.maxConnections) {
      return true;
    }
    this.#context.deps.slots.hold(slots.connections, -1);
    return this.#evictIdle() && this.claimConnection();
  }

  /** Counts a connection that was moved here. New ones may have taken its place meanwhile, so twice the limit is allowed. */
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

  /** `said`: what it hears before its first request. */
  dial(target: Target, preamble?: PreambleBytes): HttpUpstream {
    return new HttpUpstream(this, target, this.#context, preamble);
  }

  /** Takes a connection back that finished its exchange in order. `keep`: does so instead of the pool, for who alone may use it again. */
  release(upstream: HttpUpstream, keep?: () => void): void {
    const { maxRequestsPerConnection } = this.view.limits;
    const isSpent = maxRequestsPerConnection > 0 && upstream.requests >= maxRequestsPerConnection;
    const isOld =
      upstream.generation !== this.generation ||
      upstream.isExpired ||
      upstream.stream.isRetiring === true ||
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
    if (this.#sweep.slot < 0) this.#sweep.set(upstream.idleSinceMs + this.#sweepMs);
    if (this.#waiters.length > 0) this.#wakeWaiters();
  }

  /** An idle connection ended by itself. */
  forget(upstream: HttpUpstream): void {
    const at = upstream.target.idle.indexOf(upstream);
    if (at >= 0) upstream.target.idle.splice(at, 1);
  }

  /** Queues for a connection. False: the queue is full. */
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

  /** Requests under way, all threads; false: over the limit. */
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

  /** A retry more, all threads together; false: the budget has no room. */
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

  /** Requests under way at an endpoint, for least request. */
  countActive(target: Target, delta: number): void {
    if (this.view.slots !== undefined) {
      this.#context.deps.slots.hold(target.endpoint.slots.active, delta);
    }
  }

  /** The source identity has a new certificate: what follows is dialled anew, what is under way is not touched. */
  renew(): void {
    this.generation++;
    this.closeIdleNow();
  }

  /** Its host is down, and another endpoint's is not. */
  shouldFailOver(target: Target): boolean {
    return isDown(this.#context.deps.slots, target.endpoint) && this.#hasOtherUp(target);
  }

  /** What is open there is lost. */
  hasLost({ endpoint }: Target): boolean {
    return this.view.endsWithHost === true && isDown(this.#context.deps.slots, endpoint);
  }

  /** Some host went down or came back. What waits for one that is down need not wait for its timeout. */
  hostsChanged(): void {
    for (const target of this.view.targets) {
      if (target.open.size === 0 || !this.shouldFailOver(target)) continue;
      for (const upstream of [...target.open]) upstream.hostDown();
    }
  }

  /** Otherwise giving up a connection would only cost it. */
  #hasOtherUp(target: Target): boolean {
    const { slots } = this.#context.deps;
    return this.view.targets.some((one) => one !== target && !isDown(slots, one.endpoint));
  }

  closeRetiring(): void {
    for (const { idle } of this.view.targets) {
      const retiring = idle.filter(({ stream }) => stream.isRetiring === true);
      for (const upstream of retiring) idle.splice(idle.indexOf(upstream), 1);
      closeAll(retiring);
    }
  }

  closeIdleNow(): void {
    for (const target of this.view.targets) closeAll(target.idle);
  }

  #wakeWaiters(): void {
    this.#recheck.cancel();
    // Each looks once; who finds nothing queues again, so this ends.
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

  /** Makes room under maxConnections: an idle connection to one endpoint must not starve another. */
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

  get #sweepMs(): number {
    const { idleTimeoutMs } = this.view.limits;
    return this.#isLimited ? Math.min(YIELD_MS, idleTimeoutMs) : idleTimeoutMs;
  }

  /** Somebody waits, and nobody here: an idle connection of ours is in the way. */
  get #mustYield(): boolean {
    const slots = this.view.slots;
    if (slots === undefined || !this.#isLimited || this.#waiters.length > 0) return false;
    return this.#context.deps.slots.read(slots.pending) > 0;
  }

  #closeIdle(): void {
    const nowMs = this.#context.nowMs();
    const overdueMs = this.#mustYield ? nowMs : nowMs - this.view.limits.idleTimeoutMs;
    let oldestMs = Number.POSITIVE_INFINITY;
    for (const { idle } of this.view.targets) {
      while (idle[0] !== undefined && idle[0].idleSinceMs <= overdueMs) idle.shift()?.close();
      oldestMs = Math.min(oldestMs, idle[0]?.idleSinceMs ?? oldestMs);
    }
    if (oldestMs === Number.POSITIVE_INFINITY) return;
    const nextMs = this.#isLimited ? nowMs : oldestMs;
    this.#sweep.set(nextMs + this.#sweepMs);
  }

  #newBalancer(view: ClusterView): Pick<Balancer, "pick"> {
    const endpoints = view.targets.map((target) => target.endpoint);
    const config = {
      balancer: view.balancer,
      endpoints,
      outlier: view.outlier,
      hashPlaces: view.hashPlaces,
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

function closeAll(idle: HttpUpstream[]): void {
  for (const upstream of idle.splice(0)) upstream.close();
}
