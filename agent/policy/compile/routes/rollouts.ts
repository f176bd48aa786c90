// Applies Rollouts to routes. Traffic that a route sends to the old version, or to its whole
// service, is split between both versions. The route's own weights between the two are ignored
// meanwhile. Routes to the new version alone are unchanged, for example testers matched by header.

import type { RolloutSpec } from "#agent/api/ironmesh/rollout.ts";
import { rolloutStatusOf } from "#agent/api/schema/document.ts";
import { SLOTS_PER_BLOCK, type SlotDraft } from "#agent/policy/compile/inputs/allocators.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Clusters } from "#agent/policy/compile/services/clusters.ts";
import type { ServiceSource } from "#agent/policy/compile/services/services.ts";
import type { HostResolver } from "#agent/policy/match/hosts.ts";
import { ROLLOUT_COUNTERS } from "#agent/policy/rollout-counters.ts";
import type { Destination, HttpRoute, Rollout } from "#agent/policy/routing.ts";
import type { BackendClient } from "./backends.ts";

const BLOCKS = Math.ceil(ROLLOUT_COUNTERS / SLOTS_PER_BLOCK);

interface Deps {
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly clusters: Clusters;
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
}

interface Version {
  /** Index into the services. */
  readonly service: number;
  readonly subset: string | undefined;
}

/** The parts of a cluster query that both versions share. */
type Caller = Pick<BackendClient, "clientNamespace" | "gateway"> & { readonly isGrpc: boolean };

interface Shift {
  readonly title: string;
  readonly from: Version;
  readonly to: Version;
  readonly percent: number;
  /** Index into `running`. Undefined: all requests go to one version. */
  readonly at: number | undefined;
}

export class Rollouts {
  /** The rollouts that send requests to both versions. */
  readonly running: Rollout[] = [];
  /** See Compiled. */
  readonly forcedWeights = new Map<string, number | undefined>();
  readonly #deps: Deps;
  readonly #shifts: Shift[] = [];

  constructor(rules: readonly Rule<RolloutSpec>[], deps: Deps) {
    this.#deps = deps;
    for (const rule of rules) this.#add(rule);
  }

  #add(rule: Rule<RolloutSpec>): void {
    const { problems } = this.#deps;
    const from = this.#version(rule, "from");
    const to = this.#version(rule, "to");
    if (from === undefined || to === undefined) return;
    const other = this.#shifts.find((one) => one.from.service === from.service);
    if (other !== undefined) {
      const reason = `already has a Rollout: this one has no effect until ${other.title} is deleted`;
      problems.warn(rule.title, "spec.from.host", reason);
      return;
    }
    const percent = rolloutStatusOf(rule)?.weight ?? 0;
    const at = percent > 0 && percent < 100 ? this.#run(rule, percent) : undefined;
    this.#shifts.push({ title: rule.title, from, to, percent, at });
  }

  #version(
    { title, namespace, spec }: Rule<RolloutSpec>,
    side: "from" | "to",
  ): Version | undefined {
    const { hosts, problems, services } = this.#deps;
    const { host, subset } = spec[side];
    const service = hosts.find(host, namespace);
    if (service === undefined) {
      const means = hosts.resolve(host, namespace);
      problems.warn(title, `spec.${side}.host`, `means ${means}, and there is no such service`);
    } else if (services[service]?.ports.every(({ protocol }) => !isHttp(protocol)) === true)
      problems.warn(title, `spec.${side}.host`, "has no HTTP port: only requests are shifted");
    return service === undefined ? undefined : { service, subset };
  }

  /**
   * Allocates the counters and returns the index into `running`. Without counters, nothing could
   * stop a bad version, so it returns undefined and the new version gets no traffic.
   */
  #run(
    { namespace, name, title, spec, status }: Rule<RolloutSpec>,
    percent: number,
  ): number | undefined {
    const sinceMs = rolloutStatusOf({ status })?.sinceMs ?? 0;
    const key = `rollout|${namespace}/${name}|${sinceMs}`;
    const allocated = Array.from({ length: BLOCKS }, (_, i) =>
      this.#deps.slots.take(`${key}|${i}`),
    );
    const blocks = allocated.filter((one) => one !== undefined);
    if (blocks.length < BLOCKS) {
      this.#deps.problems.warn(
        title,
        "",
        "cannot be applied: this agent has no shared counters left",
      );
      return undefined;
    }
    const { cookie } = spec;
    this.running.push({
      name: `${namespace}/${name}`,
      sinceMs,
      percent,
      ...(cookie === undefined ? {} : { cookie }),
      slots: blocks
        .flatMap((first) => Array.from({ length: SLOTS_PER_BLOCK }, (_, i) => first + i))
        .slice(0, ROLLOUT_COUNTERS),
    });
    return this.running.length - 1;
  }

  splitRoutes(
    routes: readonly HttpRoute[],
    { clientNamespace, gateway }: BackendClient,
  ): readonly HttpRoute[] {
    if (this.#shifts.length === 0) return routes;
    return routes.map((route) => {
      const { action } = route;
      if (action.is !== "forward") return route;
      const caller = { clientNamespace, gateway, isGrpc: route.isGrpc === true };
      const destinations = this.#split(action.destinations, caller);
      return { ...route, action: { ...action, destinations } };
    });
  }

  /** Keeps the number of destinations, because a route's header editing depends on it. */
  #split(destinations: readonly Destination[], caller: Caller): readonly Destination[] {
    return this.#shifts.reduce<readonly Destination[]>(
      (shared, shift) => this.#splitOne(shared, shift, caller),
      destinations,
    );
  }

  #splitOne(
    destinations: readonly Destination[],
    shift: Shift,
    caller: Caller,
  ): readonly Destination[] {
    const { clusters } = this.#deps.clusters;
    const { from, to } = shift;
    const of = ({ cluster }: Destination) => clusters[cluster ?? -1];
    const isOld = (one: Destination): boolean => {
      const found = of(one);
      return (
        found?.service === from.service &&
        (found.subset === undefined || found.subset === from.subset)
      );
    };
    const isNew = (one: Destination): boolean =>
      !isOld(one) && of(one)?.service === to.service && of(one)?.subset === to.subset;
    const first = destinations.find(isOld);
    if (first === undefined) return destinations;
    const given = destinations.find(isNew);
    const port = of(first)?.port ?? 0;
    const old = this.#cluster(from, port, caller);
    const next = this.#cluster(to, port, caller);
    if (old === undefined || next === undefined) {
      const side = old === undefined ? "from" : "to";
      const reason = "is not declared by any DestinationRule: no request is shifted";
      this.#deps.problems.warn(shift.title, `spec.${side}.subset`, reason);
      if (next === undefined) this.forcedWeights.set(shift.title, 0);
      return destinations;
    }
    // A version without endpoints gets nothing, as long as the other one has some.
    const [hasOld, hasNew] = [old, next].map(this.#hasEndpoints);
    const share = hasOld === hasNew ? shift : { percent: hasNew === true ? 100 : 0, at: undefined };
    this.forcedWeights.set(
      shift.title,
      hasOld === hasNew ? this.forcedWeights.get(shift.title) : share.percent,
    );
    if (hasNew === false)
      this.#deps.problems.warn(
        shift.title,
        "spec.to",
        "has no endpoint yet, so it gets no request",
      );
    else if (!hasOld && shift.percent < 100)
      this.#deps.problems.warn(
        shift.title,
        "spec.from",
        "has no ready endpoint, so the new version gets all requests",
      );
    // The route's own share for the new version returns to the old one first. The sum is then divided.
    const back = destinations.filter(isNew).reduce((sum, { weight }) => sum + weight, 0);
    return destinations.map((one) => {
      if (isNew(one)) return { ...one, weight: 0 };
      if (!isOld(one)) return one;
      const weight = one === first ? one.weight + back : one.weight;
      return divided({ ...one, weight }, { ...(given ?? one), cluster: next, weight }, old, share);
    });
  }

  readonly #hasEndpoints = (cluster: number): boolean => {
    const { endpoints = [], isOriginalDst } = this.#deps.clusters.clusters[cluster] ?? {};
    return endpoints.length > 0 || isOriginalDst === true;
  };

  #cluster({ service, subset }: Version, called: number, caller: Caller) {
    const { services, clusters } = this.#deps;
    const ports = (services[service]?.ports ?? []).filter(({ protocol }) => isHttp(protocol));
    const port = ports.length === 1 ? (ports[0]?.port ?? called) : called;
    return clusters.find({ service, port, isUdp: false, subset, ...caller });
  }
}

function divided(
  one: Destination,
  next: Destination,
  old: number,
  { percent, at }: Pick<Shift, "percent" | "at">,
): Destination {
  if (percent === 100) return next;
  if (at === undefined) return { ...one, cluster: old };
  return { ...one, cluster: old, rollout: { at, to: { ...next, rollout: { at } } } };
}

const isHttp = (protocol: string): boolean => protocol !== "tcp" && protocol !== "udp";
