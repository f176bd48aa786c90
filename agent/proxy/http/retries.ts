// The retry state of one request: the count, the endpoints already tried, and the backoff.

import { Backoff } from "#agent/base/backoff.ts";
import type { Random } from "#agent/base/clock.ts";
import type { RetryPolicy } from "#agent/policy/routing.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { FAILOVERS_MAX } from "#agent/resilience/retry.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";

/** As in Envoy, the backoff grows to at most ten times its base. */
const BACKOFF_GROWTH_MAX = 10;
const NONE: readonly number[] = [];
const ATTEMPTS_PER_PRIORITY = 2;

export class Retries {
  count = 0;
  /** Attempts that followed an unreachable app or a silent host. They are not part of `count`. */
  failovers = 0;
  /** Resends outside the retry policy, by either agent, of a request that an app may have received. */
  resends = 0;
  /** Positions of the cluster's targets that the next attempt should avoid. */
  tried: readonly number[] = NONE;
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
    this.failovers = 0;
    this.resends = 0;
    this.tried = NONE;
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

  /**
   * Records that the app at `position` is unreachable. Returns the position of an endpoint that was
   * not tried yet, or -1.
   */
  failOver(cluster: UpstreamCluster, position: number, hash: number | undefined): number {
    if (this.failovers >= FAILOVERS_MAX) return -1;
    const tried = [...this.tried, position];
    const next = cluster.pick(tried, hash);
    if (next < 0 || tried.includes(next)) return -1;
    this.tried = tried;
    this.failovers++;
    return next;
  }

  /** Records that the attempt at `position` failed. Returns the backoff in milliseconds. */
  next(plan: ForwardPlan, position: number): number {
    const baseMs = plan.retry?.backoffBaseMs ?? 25;
    this.#backoff ??= new Backoff({ baseMs, maxMs: baseMs * BACKOFF_GROWTH_MAX }, this.#random);
    if (plan.retry?.mayRepeat !== true) this.tried = [...this.tried, position];
    this.count++;
    if (plan.retry?.retriesRemoteLocalities === true) this.#excludeTriedPriorities(plan, position);
    return this.#backoff.nextMs();
  }

  /**
   * As in Envoy, after every second attempt this excludes all endpoints with the same locality
   * priority as an attempted one.
   */
  #excludeTriedPriorities({ cluster }: ForwardPlan, position: number): void {
    this.#attempted = [...this.#attempted, position];
    if (this.count % ATTEMPTS_PER_PRIORITY !== 0) return;
    this.tried = [...this.tried, ...(cluster?.withSamePriority(this.#attempted) ?? [])];
  }

  /** Makes all endpoints eligible again, and returns the retry budget. */
  forgetTried(): void {
    this.tried = NONE;
    this.release();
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
