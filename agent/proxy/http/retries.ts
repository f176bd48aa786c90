// How often one request was tried again, where, and when it may be tried next.
import { Backoff } from "../../base/backoff.ts";
import type { Random } from "../../base/clock.ts";
import type { UpstreamCluster } from "../upstream/upstream-cluster.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";

/** Envoy's: the wait between tries grows to ten times the first. */
const BACKOFF_GROWTH_MAX = 10;
const NONE: readonly number[] = [];
const ATTEMPTS_PER_PRIORITY = 2;

export class Retries {
  count = 0;
  /** Positions of the cluster's targets that failed this request. */
  tried: readonly number[] = NONE;
  /** The same, also where a retry may go there again. */
  #attempted: readonly number[] = NONE;
  readonly #random: Random;
  #backoff: Backoff | undefined;
  /** Counts against the cluster's retries until the next one, or until the request is over. */
  #claimed: UpstreamCluster | undefined;

  constructor(random: Random) {
    this.#random = random;
  }

  reset(): void {
    this.count = 0;
    this.tried = NONE;
    this.#attempted = NONE;
    this.#backoff = undefined;
  }

  /** Whether the plan and the cluster's budget leave one more. Each must find room anew: while an outage lasts there is less and less. */
  tryClaim(plan: ForwardPlan): boolean {
    const { retry, cluster } = plan;
    if (retry === undefined || cluster === undefined || this.count >= retry.attempts) return false;
    this.release();
    if (cluster.claimRetry()) this.#claimed = cluster;
    return this.#claimed !== undefined;
  }

  /** Notes that the try at `position` failed; says how long to wait before the next. */
  next(plan: ForwardPlan, position: number): number {
    const baseMs = plan.retry?.backoffBaseMs ?? 25;
    this.#backoff ??= new Backoff({ baseMs, maxMs: baseMs * BACKOFF_GROWTH_MAX }, this.#random);
    if (plan.retry?.mayRepeat !== true) this.tried = [...this.tried, position];
    this.count++;
    if (plan.retry?.retriesRemoteLocalities === true) this.#excludeTriedPriorities(plan, position);
    return this.#backoff.nextMs();
  }

  /** As Envoy does: after every second try, those endpoints are left out that are as near as one that was tried. */
  #excludeTriedPriorities({ cluster }: ForwardPlan, position: number): void {
    this.#attempted = [...this.#attempted, position];
    if (this.count % ATTEMPTS_PER_PRIORITY !== 0) return;
    this.tried = [...this.tried, ...(cluster?.withSamePriority(this.#attempted) ?? [])];
  }

  /** All that the policy allowed were used. */
  areExhausted(plan: ForwardPlan | undefined): boolean {
    return this.count > 0 && this.count >= (plan?.retry?.attempts ?? 0);
  }

  release(): void {
    this.#claimed?.releaseRetry();
    this.#claimed = undefined;
  }
}
