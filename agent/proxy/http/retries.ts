// The retry state of one request: the count, the budget and the backoff.

import { Backoff } from "#agent/base/backoff.ts";
import type { Random } from "#agent/base/clock.ts";
import type { RetryPolicy } from "#agent/policy/routing.ts";
import type { Failover } from "#agent/proxy/upstream/failover.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";

/** As in Envoy, the backoff grows to at most ten times its base. */
const BACKOFF_GROWTH_MAX = 10;
const NONE: readonly number[] = [];
const ATTEMPTS_PER_PRIORITY = 2;

export class Retries {
  count = 0;
  /** Resends outside the retry policy, by either agent, of a request that an app may have received. */
  resends = 0;
  /** Positions of all attempted targets, even if a retry may use them again. */
  #attempted: readonly number[] = NONE;
  readonly #random: Random;
  #backoff: Backoff | undefined;
  /** The cluster whose retry limit this request counts against, until its next retry or its end. */
  #claimed: UpstreamCluster | undefined;

  constructor(random: Random) {
    this.#random = random;
  }

  reset(): void {
    this.count = 0;
    this.resends = 0;
    this.#attempted = NONE;
    this.#backoff = undefined;
  }

  /**
   * True if the retry policy and the cluster's retry budget allow another retry. Each retry must
   * claim budget again, because the budget shrinks during an outage.
   */
  tryClaim(plan: ForwardPlan): boolean {
    const { retry, cluster } = plan;
    if (retry === undefined || cluster === undefined || this.#isSpent(retry)) return false;
    this.release();
    if (cluster.claimRetry()) this.#claimed = cluster;
    return this.#claimed !== undefined;
  }

  /** Records that the attempt at the selected target failed. Returns the backoff in milliseconds. */
  next(plan: ForwardPlan, failover: Failover): number {
    const baseMs = plan.retry?.backoffBaseMs ?? 25;
    this.#backoff ??= new Backoff({ baseMs, maxMs: baseMs * BACKOFF_GROWTH_MAX }, this.#random);
    if (plan.retry?.mayRepeat !== true) failover.tried = [...failover.tried, failover.position];
    this.count++;
    if (plan.retry?.retriesRemoteLocalities === true) this.#excludeTriedPriorities(plan, failover);
    return this.#backoff.nextMs();
  }

  /**
   * As in Envoy, after every second attempt this excludes all endpoints with the same locality
   * priority as an attempted one.
   */
  #excludeTriedPriorities({ cluster }: ForwardPlan, failover: Failover): void {
    this.#attempted = [...this.#attempted, failover.position];
    if (this.count % ATTEMPTS_PER_PRIORITY !== 0) return;
    failover.tried = [...failover.tried, ...(cluster?.withSamePriority(this.#attempted) ?? [])];
  }

  /** True if all retries that the policy allows were used. */
  areExhausted(plan: ForwardPlan | undefined): boolean {
    return plan?.retry !== undefined && plan.retry.attempts > 0 && this.#isSpent(plan.retry);
  }

  /** True if the route allows one more of `resends`. */
  mayResend(plan: ForwardPlan | undefined): boolean {
    return plan?.retry?.countsResends !== true || !this.#isSpent(plan.retry);
  }

  #isSpent({ attempts, countsResends }: RetryPolicy): boolean {
    return this.count + (countsResends ? this.resends : 0) >= attempts;
  }

  release(): void {
    this.#claimed?.releaseRetry();
    this.#claimed = undefined;
  }
}
