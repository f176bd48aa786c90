// Locality-aware load balancer: picks a locality first, and then one of its endpoints. If more than
// two sevenths of a locality fail, its excess traffic spills to the next, as with Envoy's priority
// levels (overprovisioning factor 1.4).
import type { Slots } from "#agent/base/slots.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import { Balancer, type BalancerConfig, type BalancerDeps, NONE } from "./balancer.ts";
import { isDown } from "./host-health.ts";
import type { Group } from "./localities.ts";
import { isEjected } from "./outlier.ts";

const OVERPROVISIONING = 1.4;

interface Locality extends Group {
  readonly endpoints: readonly Endpoint[];
  readonly balancer: Balancer;
}

export class LocalityBalancer {
  readonly #localities: readonly Locality[];
  readonly #deps: BalancerDeps;

  constructor(config: BalancerConfig, groups: readonly Group[], deps: BalancerDeps) {
    this.#deps = deps;
    this.#localities = groups.map((group) => {
      const pick = <T>(from: readonly T[]): T[] => group.positions.map((at) => from[at] as T);
      const endpoints = pick(config.endpoints);
      const warmup = config.warmup && { ...config.warmup, since: pick(config.warmup.since) };
      return {
        ...group,
        endpoints,
        balancer: new Balancer({ ...config, endpoints, warmup }, deps),
      };
    });
  }

  /** See Balancer.pick(). */
  pick(nowMs: number, tried: readonly number[] = [], hash?: number): number {
    const share = hash === undefined ? this.#deps.random.unit() : (hash >>> 0) / 2 ** 32;
    const locality =
      this.#choose(share, nowMs, tried) ?? this.#choose(share, nowMs, []) ?? this.#localities[0];
    if (locality === undefined) return NONE;
    const own = tried.map((at) => locality.positions.indexOf(at)).filter((at) => at >= 0);
    return locality.positions[locality.balancer.pick(nowMs, own, hash)] ?? NONE;
  }

  /** Picks a locality by its healthy capacity, nearest first. Returns undefined if none has any. */
  #choose(share: number, nowMs: number, tried: readonly number[]): Locality | undefined {
    const healthy = this.#localities.map((one) => healthOf(one, this.#deps.slots, nowMs, tried));
    const loads = this.#localities.map(() => 0);
    let left = 1;
    for (const priority of new Set(this.#localities.map((one) => one.priority))) {
      const level = [...this.#localities.keys()].filter(
        (at) => this.#localities[at]?.priority === priority,
      );
      const size = sum(level.map((at) => this.#localities[at]?.endpoints.length ?? 0));
      const up = sum(
        level.map((at) => (healthy[at] ?? 0) * (this.#localities[at]?.endpoints.length ?? 0)),
      );
      const load = Math.min(left, (OVERPROVISIONING * up) / size);
      const weights = level.map(
        (at) =>
          (this.#localities[at]?.weight ?? 0) * Math.min(1, OVERPROVISIONING * (healthy[at] ?? 0)),
      );
      const total = sum(weights);
      if (total === 0 || (left < 1 && this.#localities[level[0] ?? -1]?.isBackup)) continue;
      level.forEach((at, i) => {
        loads[at] = (load * (weights[i] ?? 0)) / total;
      });
      left -= load;
    }
    let at = share * sum(loads);
    return this.#localities.find((_, i) => {
      at -= loads[i] ?? 0;
      return at < 0;
    });
  }
}

/**
 * The fraction of a locality's endpoints that are available. For a retry, already tried endpoints
 * do not count.
 */
function healthOf(
  { endpoints, positions }: Locality,
  slots: Slots,
  nowMs: number,
  tried: readonly number[],
): number {
  const isUp = (endpoint: Endpoint, i: number): boolean =>
    !isDown(slots, endpoint) &&
    !isEjected(slots.read(endpoint.slots.ejectedUntilMs), nowMs) &&
    !tried.includes(positions[i] as number);
  return endpoints.filter(isUp).length / endpoints.length;
}

const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);
