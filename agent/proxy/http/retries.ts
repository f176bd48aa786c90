// The history and the limits of one request's attempts: the counts, the retry budget and the backoff.
// A resend of a request that an app may have received uses one of the `attempts` that a route states,
// also at the peer's agent (docs/design/gateways.md).

import { assert } from "#agent/base/assert.ts";
import { Backoff } from "#agent/base/backoff.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { hasMark } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { RetryPolicy } from "#agent/policy/routing.ts";
import { SYN_RETRIES_MS } from "#agent/proxy/connection/config.ts";
import type { Failover } from "#agent/proxy/upstream/failover.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import {
  type AttemptFault,
  type AttemptLimits,
  type Next,
  nextAttempt,
} from "#agent/resilience/next-attempt.ts";
import type { AttemptedRequest } from "./attempted-request.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";

/** As in Envoy, the backoff grows to at most ten times its base. */
const BACKOFF_GROWTH_MAX = 10;
const NONE: readonly number[] = [];
const ATTEMPTS_PER_PRIORITY = 2;

/** `afterMs` includes a retry's backoff. A failover has its `target`. */
export type Step = Next & { readonly target?: Target };

export class Retries {
  count = 0;
  /** True if the request has left a silent endpoint, where it could have waited. */
  hasLeftSilent = false;
  readonly #request: AttemptedRequest;
  readonly #context: RequestContext;
  readonly #failover: Failover;
  #reconnects = 0;
  /** Resends outside the retry policy, by either agent, of a request that an app may have received. */
  #resends = 0;
  /** Positions of all attempted targets, even if a retry may use them again. */
  #attempted: readonly number[] = NONE;
  #backoff: Backoff | undefined;
  /** The cluster whose retry limit this request counts against, until its next retry or its end. */
  #claimed: UpstreamCluster | undefined;

  constructor(request: AttemptedRequest, context: RequestContext, failover: Failover) {
    this.#request = request;
    this.#context = context;
    this.#failover = failover;
  }

  reset(): void {
    assert(this.#claimed === undefined, "an ended request has returned its retry budget");
    this.count = 0;
    this.hasLeftSilent = false;
    this.#reconnects = 0;
    this.#resends = 0;
    this.#attempted = NONE;
    this.#backoff = undefined;
  }

  /** Returns the first possible step after `fault`, and counts it. Undefined: the fault is final. */
  claimStep(fault: AttemptFault, isReplayable: boolean): Step | undefined {
    const { plan, startMs } = this.#request;
    const cluster = plan?.cluster;
    if (plan === undefined || cluster === undefined) return undefined;
    const elapsedMs = this.#context.nowMs() - startMs;
    const history = { elapsedMs, retries: this.count, reconnects: this.#reconnects };
    for (const next of nextAttempt(fault, history, this.#limits(cluster, isReplayable))) {
      const step = this.#claim(next, plan, cluster);
      if (step === undefined) continue;
      assert(isReplayable, "a request is repeated only while all of its bytes are retained");
      if (fault.reachedApp === "maybe" && step.is !== "retry") this.#resends++;
      this.#failover.hasDialFailed = fault.cause === "connect_failure";
      return step;
    }
    return undefined;
  }

  #limits({ view, outageLimitMs }: UpstreamCluster, isReplayable: boolean): AttemptLimits {
    const { plan, connection, isIdempotent, startMs } = this.#request;
    const mayResend = this.mayResend && !hasMark(connection.from, MARK.lastAttempt);
    const repeats = isIdempotent && mayResend ? "any" : "unreceived";
    // A new process or thread has no pooled connection whose silence would show the outage.
    const outageMs = Math.max(outageLimitMs - startMs, SYN_RETRIES_MS);
    return {
      cluster: view.limits,
      retry: plan?.retry,
      repeats: isReplayable ? repeats : "none",
      outageMs: connection.outlastsOutages === true || this.hasLeftSilent ? outageMs : 0,
    };
  }

  #claim(next: Next, plan: ForwardPlan, cluster: UpstreamCluster): Step | undefined {
    switch (next.is) {
      case "failover": {
        const target = plan.pinned === undefined ? this.#failover.next(cluster) : undefined;
        return target && { ...next, target };
      }
      case "reconnect":
        this.#reconnects++;
        return next;
      case "retry":
        return this.#claimRetry(next, plan.retry, cluster);
      case "start_over":
        this.#failover.forgetTried();
        this.release();
        return next;
    }
  }

  /** Each retry must claim budget again, because the budget shrinks during an outage. */
  #claimRetry(
    next: Next,
    retry: RetryPolicy | undefined,
    cluster: UpstreamCluster,
  ): Step | undefined {
    if (retry === undefined || this.#isSpent(retry)) return undefined;
    this.release();
    if (!cluster.claimRetry()) return undefined;
    this.#claimed = cluster;
    this.count++;
    const failover = this.#failover;
    if (retry.mayRepeat !== true) failover.tried = [...failover.tried, failover.position];
    if (retry.retriesRemoteLocalities === true) this.#excludeTriedPriorities(cluster);
    const { backoffBaseMs: baseMs } = retry;
    const { random } = this.#context.deps;
    this.#backoff ??= new Backoff({ baseMs, maxMs: baseMs * BACKOFF_GROWTH_MAX }, random);
    return { ...next, afterMs: Math.max(next.afterMs, this.#backoff.nextMs()) };
  }

  /**
   * As in Envoy, after every second attempt this excludes all endpoints with the same locality
   * priority as an attempted one.
   */
  #excludeTriedPriorities(cluster: UpstreamCluster): void {
    const failover = this.#failover;
    this.#attempted = [...this.#attempted, failover.position];
    if (this.count % ATTEMPTS_PER_PRIORITY !== 0) return;
    failover.tried = [...failover.tried, ...cluster.withSamePriority(this.#attempted)];
  }

  /** Counts the resend that the destination's agent has reported on `stream`, once. */
  countPeersResend(stream: Stream | undefined): void {
    if (!hasMark(stream, MARK.resent)) return;
    stream?.agent?.clearMarks(MARK.resent);
    this.#resends++;
  }

  /** True if all retries that the policy allows were used. */
  get areExhausted(): boolean {
    const retry = this.#request.plan?.retry;
    return retry !== undefined && retry.attempts > 0 && this.#isSpent(retry);
  }

  /** True if the route allows one more resend. */
  get mayResend(): boolean {
    const retry = this.#request.plan?.retry;
    return retry?.countsResends !== true || !this.#isSpent(retry);
  }

  #isSpent({ attempts, countsResends }: RetryPolicy): boolean {
    return this.count + (countsResends ? this.#resends : 0) >= attempts;
  }

  release(): void {
    this.#claimed?.releaseRetry();
    this.#claimed = undefined;
  }
}
