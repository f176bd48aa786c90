// The load balancer: picks one endpoint of a cluster. Round robin is smooth weighted (nginx). Least
// request is the power of two choices (Mitzenmacher 2001), over counts shared by all threads.
// Consistent hash is in consistent-hash.ts.
//
// It skips ejected endpoints and those on hosts that are down. It also skips endpoints that the
// request has already tried, as long as others remain. If every host is down, all are used, because
// a false "all down" would cause an outage (Envoy's panic mode, with a threshold just above 0).
import { unreachable } from "#agent/base/assert.ts";
import type { Random } from "#agent/base/clock.ts";
import { HEALTH_GENERATION_SLOT, type Slots } from "#agent/base/slots.ts";
import type { Cluster, Endpoint, Warmup } from "#agent/policy/clusters.ts";
import { Rendezvous } from "./consistent-hash.ts";
import { isDown } from "./host-health.ts";
import { isEjected } from "./outlier.ts";

export interface BalancerConfig {
  readonly balancer: Cluster["balancer"];
  readonly endpoints: readonly Endpoint[];
  readonly outlier: Cluster["outlier"];
  readonly hashTableSize?: Cluster["hashTableSize"];
  /** `since`: when each endpoint was added; -Infinity for long ago. */
  readonly warmup?: (Warmup & { readonly since: readonly number[] }) | undefined;
}
export interface BalancerDeps {
  readonly slots: Slots;
  readonly random: Random;
}

type WarmupNow = NonNullable<BalancerConfig["warmup"]>;
/**
 * Lower bound during slow start. With a weight of zero, an endpoint would get no traffic at all.
 */
const MINIMUM_WEIGHT = 0.001;

export const NONE = -1;
const NOTHING_TRIED: readonly number[] = [];

export class Balancer {
  readonly #kind: Cluster["balancer"];
  readonly #endpoints: readonly Endpoint[];
  readonly #outlier: Cluster["outlier"];
  readonly #slots: Slots;
  readonly #random: Random;
  /**
   * Positions of the endpoints on hosts that are up, or of all if none is. Only the first #upCount
   * are valid.
   */
  readonly #up: Int32Array;
  #upCount = 0;
  #healthGeneration: number;
  readonly #available: Int32Array;
  readonly #credit: Float64Array;
  #weightsEqual: boolean;
  readonly #weights: Float64Array;
  /** Undefined once every endpoint has its full weight. */
  #warmup: BalancerConfig["warmup"];
  readonly #rendezvous: Rendezvous | undefined;
  #cursor: number;

  constructor(config: BalancerConfig, deps: BalancerDeps) {
    const count = config.endpoints.length;
    this.#kind = config.balancer;
    this.#endpoints = config.endpoints;
    this.#outlier = config.outlier;
    this.#slots = deps.slots;
    this.#random = deps.random;
    this.#up = new Int32Array(count);
    this.#healthGeneration = this.#slots.read(HEALTH_GENERATION_SLOT);
    if (config.balancer === "consistent_hash")
      this.#rendezvous = new Rendezvous(config.endpoints, config.hashTableSize);
    this.#findUp();
    this.#available = new Int32Array(count);
    this.#credit = new Float64Array(count);
    this.#weights = Float64Array.from(config.endpoints, ({ weight }) => weight);
    this.#weightsEqual = this.#weights.every((weight) => weight === this.#weights[0]);
    this.#warmup = config.warmup;
    // Start at a random endpoint, so that agents do not all pick the same one first.
    this.#cursor = count === 0 ? 0 : Math.floor(deps.random.unit() * count);
  }

  /**
   * Returns a position in the cluster's endpoints, or NONE if all are ejected. `hash` is the 32-bit
   * key for consistent hashing.
   */
  pick(nowMs: number, tried: readonly number[] = NOTHING_TRIED, hash?: number): number {
    if (this.#slots.read(HEALTH_GENERATION_SLOT) !== this.#healthGeneration) this.#findUp();
    if (this.#warmup !== undefined) this.#warm(this.#warmup, nowMs);
    const count = this.#upCount;
    if (count === 0) return NONE;
    if (this.#outlier === undefined && tried.length === 0)
      return this.#choose(this.#up, count, hash);
    return this.#pickAmongAvailable(nowMs, tried, hash);
  }

  /** Updates the weights as in Envoy's slow start. */
  #warm({ since, durationMs, minimumPercent, aggression }: WarmupNow, nowMs: number): void {
    let isOver = true;
    since.forEach((sinceMs, i) => {
      const part = Math.min(1, Math.max(0, (nowMs - sinceMs) / durationMs));
      if (part < 1) isOver = false;
      const share = Math.max(minimumPercent / 100, part ** (1 / (aggression || 1)));
      const { weight } = this.#endpoints[i] as Endpoint;
      this.#weights[i] = part < 1 ? Math.max(weight * share, MINIMUM_WEIGHT) : weight;
    });
    this.#weightsEqual = this.#weights.every((weight) => weight === this.#weights[0]);
    if (isOver) this.#warmup = undefined;
  }

  #findUp(): void {
    // Read the generation first, so that a change during the scan causes another scan.
    this.#healthGeneration = this.#slots.read(HEALTH_GENERATION_SLOT);
    let found = 0;
    this.#endpoints.forEach((endpoint, i) => {
      if (!isDown(this.#slots, endpoint)) this.#up[found++] = i;
    });
    if (found === 0) for (const i of this.#endpoints.keys()) this.#up[found++] = i;
    this.#upCount = found;
    this.#rendezvous?.invalidate();
  }

  #pickAmongAvailable(nowMs: number, tried: readonly number[], hash: number | undefined): number {
    const count = this.#upCount;
    let healthy = count;
    if (this.#outlier !== undefined) {
      for (let i = 0; i < count; i++) if (this.#isEjected(this.#up[i] as number, nowMs)) healthy--;
    }
    const panics = this.#panics((healthy * 100) / count);
    if (healthy === 0 && !panics) return NONE;
    const untried = this.#collect(nowMs, tried, panics);
    if (untried > 0) return this.#choose(this.#available, untried, hash);
    return this.#choose(this.#available, this.#collect(nowMs, NOTHING_TRIED, panics), hash);
  }

  /**
   * True if ejections are ignored (Envoy's panic mode). maxEjectionPercent is checked only at an
   * ejection. The other endpoints can go down or leave afterwards, or belong to another subset.
   */
  #panics(healthPercent: number): boolean {
    if (this.#outlier === undefined) return false;
    const { minHealthPercent, maxEjectionPercent } = this.#outlier;
    return healthPercent < minHealthPercent || (healthPercent === 0 && maxEjectionPercent < 100);
  }

  #collect(nowMs: number, tried: readonly number[], panics: boolean): number {
    let found = 0;
    for (let at = 0; at < this.#upCount; at++) {
      const i = this.#up[at] as number;
      if (tried.includes(i)) continue;
      if (!panics && this.#outlier !== undefined && this.#isEjected(i, nowMs)) continue;
      this.#available[found++] = i;
    }
    return found;
  }

  #isEjected(position: number, nowMs: number): boolean {
    const endpoint = this.#endpoints[position] as Endpoint;
    return isEjected(this.#slots.read(endpoint.slots.ejectedUntilMs), nowMs);
  }

  #choose(from: Int32Array, count: number, hash: number | undefined): number {
    if (count === 1) return from[0] as number;
    switch (this.#kind) {
      case "round_robin":
        return this.#weightsEqual
          ? this.#nextRoundRobin(from, count)
          : this.#mostCredit(from, count);
      case "least_request":
        return this.#lessBusy(this.#sample(from, count), this.#sample(from, count));
      case "random":
        return this.#sample(from, count);
      case "consistent_hash":
        return this.#byHash(from, count, hash);
      default:
        return unreachable(this.#kind);
    }
  }

  #byHash(from: Int32Array, count: number, hash: number | undefined): number {
    if (hash === undefined || this.#rendezvous === undefined) return this.#sample(from, count);
    return count === this.#upCount
      ? this.#rendezvous.pick(hash, from, count)
      : this.#rendezvous.pickOnce(hash, from, count);
  }

  #nextRoundRobin(from: Int32Array, count: number): number {
    this.#cursor = this.#cursor + 1 >= count ? 0 : this.#cursor + 1;
    return from[this.#cursor] as number;
  }

  #mostCredit(from: Int32Array, count: number): number {
    let total = 0;
    let best = from[0] as number;
    for (let i = 0; i < count; i++) {
      const at = from[i] as number;
      const weight = this.#weightOf(at);
      total += weight;
      this.#credit[at] = (this.#credit[at] as number) + weight;
      if ((this.#credit[at] as number) > (this.#credit[best] as number)) best = at;
    }
    this.#credit[best] = (this.#credit[best] as number) - total;
    return best;
  }

  /** One at random, in proportion to its weight. */
  #sample(from: Int32Array, count: number): number {
    if (this.#weightsEqual) return from[Math.floor(this.#random.unit() * count)] as number;
    let total = 0;
    for (let i = 0; i < count; i++) total += this.#weightOf(from[i] as number);
    let left = this.#random.unit() * total;
    for (let i = 0; i < count; i++) {
      left -= this.#weightOf(from[i] as number);
      if (left < 0) return from[i] as number;
    }
    return from[count - 1] as number;
  }

  #lessBusy(a: number, b: number): number {
    if (a === b) return a;
    return this.#busyness(b) < this.#busyness(a) ? b : a;
  }

  /** Active requests relative to the endpoint's weight. */
  #busyness(position: number): number {
    const { slots } = this.#endpoints[position] as Endpoint;
    return this.#slots.read(slots.active) / this.#weightOf(position);
  }

  #weightOf(position: number): number {
    return this.#weights[position] as number;
  }
}
