// Flattens Consul's discovery chain: router, then splitters, then resolvers. A VirtualService does
// not route a destination again, so each route holds the final targets.
// https://developer.hashicorp.com/consul/docs/manage-traffic/discovery-chain
import type { HttpMatchSpec } from "#agent/api/networking/http-match.ts";
import type { Fields } from "./consul/fields.ts";
import { type Draft, durationText, filled, sorted } from "./draft.ts";
import type { Advice } from "./losses.ts";
import { type Resolver, readResolver } from "./resolvers.ts";
import {
  type HeaderEdits,
  matchOf,
  mergeEdits,
  NO_RETRIES,
  readHeaders,
  readRetries,
  readRouterMatch,
} from "./route-parts.ts";

/** Envoy's default, which Consul leaves in place. */
const REQUEST_TIMEOUT_MS = 15_000;
const TARGETS_MAX = 1_000;
/** Limit on nested splitters, and on consecutive redirects. */
const STEPS_MAX = 32;

export interface Target {
  /** Undefined for a target in another datacenter, peer, partition or namespace. */
  readonly service: string | undefined;
  readonly subset: string;
  /** From 0 to 1. */
  readonly share: number;
  readonly headers?: HeaderEdits | undefined;
}

export interface Route {
  readonly match?: HttpMatchSpec | undefined;
  /** If empty, the route responds with 403. */
  readonly targets: readonly Target[];
  readonly rewrite?: object | undefined;
  readonly timeout: string | undefined;
  readonly retries: object;
  readonly headers?: HeaderEdits | undefined;
}

/** 0 means Consul's default, and a negative value means no timeout. */
export const timeoutOf = (ms: number): string | undefined => durationText(ms || REQUEST_TIMEOUT_MS);

export class Chains {
  readonly resolvers: ReadonlyMap<string, Resolver>;
  readonly #draft: Draft;

  constructor(draft: Draft) {
    this.#draft = draft;
    const entries = draft.entries.of("service-resolver");
    this.resolvers = new Map(entries.map(([name, entry]) => [name, readResolver(entry)]));
  }

  /** The services that have a router, splitter or resolver. */
  services(): string[] {
    const kinds = ["service-router", "service-splitter", "service-resolver"] as const;
    return sorted(kinds.flatMap((kind) => this.#draft.entries.of(kind).map(([name]) => name)));
  }

  /** Consul allows routers and splitters only for HTTP. */
  needsHttp(service: string): boolean {
    const { entries } = this.#draft;
    const found =
      entries.find("service-router", service) ?? entries.find("service-splitter", service);
    return found !== undefined;
  }

  /** The last route matches all requests. */
  routesOf(service: string): Route[] {
    const written = this.#draft.entries.find("service-router", service)?.children("Routes") ?? [];
    const routes = written.flatMap((route) => this.#routeOf(service, route));
    const targets = this.targetsOf(service);
    const resolver = this.resolvers.get(targets.length === 1 ? (targets[0]?.service ?? "") : "");
    const timeoutMs = resolver?.requestTimeoutMs || this.resolvers.get(service)?.requestTimeoutMs;
    const all = [...routes, { targets, timeout: timeoutOf(timeoutMs ?? 0), retries: NO_RETRIES }];
    return all.slice(0, all.findIndex((one: Route) => one.match === undefined) + 1);
  }

  /** Expands a service through its splitters and resolvers. A subset skips the splitter. */
  targetsOf(service: string, subset = "", above: readonly string[] = []): Target[] {
    const splitter = subset === "" && this.#draft.entries.find("service-splitter", service);
    if (!splitter) return [this.#resolve(service, subset)];
    if (above.includes(service) || above.length > STEPS_MAX)
      splitter.fail("Splits", "form a cycle");
    const splits = splitter.children("Splits");
    if (Math.abs(splits.reduce((sum, one) => sum + one.number("Weight"), 0) - 100) > 0.02)
      splitter.fail("Splits", "must have weights whose sum is 100");
    const targets = splits.flatMap((split) => {
      const [next, part] = [split.text("Service") || service, split.text("ServiceSubset")];
      const [headers, weight] = [readHeaders(split), split.number("Weight") / 100];
      const expand = (): Target[] =>
        next === service
          ? [this.#resolve(next, part)]
          : this.targetsOf(next, part, [...above, service]);
      return (this.isLocal(split) ? expand() : [REMOTE]).map((one) => ({
        ...one,
        share: one.share * weight,
        headers: mergeEdits(one.headers, headers),
      }));
    });
    if (targets.length > TARGETS_MAX) splitter.fail("Splits", `have over ${TARGETS_MAX} targets`);
    return targets.filter(({ share }) => share > 0);
  }

  /** The targets of a gateway's reference to a service. */
  targetsAt(reference: Fields): Target[] {
    const name = reference.text("Name");
    return this.isLocal(reference) ? this.targetsOf(name) : [REMOTE];
  }

  /** Also reports a reference that is not local as a loss. */
  isLocal(reference: Fields): boolean {
    const { entries, input } = this.#draft;
    const isHere = ["", input.datacenter].includes(reference.text("Datacenter"));
    if (entries.isLocal(reference) && isHere) return true;
    reference.report("", ELSEWHERE);
    return false;
  }

  #routeOf(service: string, route: Fields): Route[] {
    const match = matchOf(readRouterMatch(route.child("Match").child("HTTP")));
    const to = route.child("Destination");
    const [next, subset] = [to.text("Service") || service, to.text("ServiceSubset")];
    const uri = to.text("PrefixRewrite");
    const action = {
      targets: this.isLocal(to) ? this.targetsOf(next, subset) : [REMOTE],
      rewrite: uri === "" ? undefined : { uri },
      timeout: timeoutOf(to.durationMs("RequestTimeout")),
      retries: readRetries(to),
      headers: readHeaders(to),
    };
    if (match !== undefined && !route.child("Match").hasUnknown())
      return [{ match: filled(match), ...action }];
    route.report("Match", UNMATCHED);
    return [];
  }

  /** Follows redirects, then applies the default subset. */
  #resolve(service: string, subset: string, seen: readonly string[] = []): Target {
    const resolver = this.resolvers.get(service);
    if (resolver === undefined) return { service, subset, share: 1 };
    const redirect = resolver.entry.child("Redirect");
    const here = `${service} ${subset}`;
    if (seen.includes(here) || seen.length > STEPS_MAX) redirect.fail("", "forms a cycle");
    const next = redirect.text("Service") || service;
    const part = redirect.text("ServiceSubset") || (next === service ? subset : "");
    if (!this.isLocal(redirect)) return REMOTE;
    if (next !== service || part !== subset) return this.#resolve(next, part, [...seen, here]);
    const chosen = subset || resolver.defaultSubset;
    if (chosen !== "" && !resolver.subsets.some(({ name }) => name === chosen))
      resolver.entry.fail("Subsets", `lack the subset ${chosen}`);
    return { service, subset: chosen, share: 1 };
  }
}

/** The local services at which the routes end. */
export const servicesIn = (routes: readonly Route[]): string[] =>
  routes.flatMap(({ targets }) => targets.flatMap(({ service }) => service ?? []));

const REMOTE: Target = { service: undefined, subset: "", share: 1 };
const ELSEWHERE: Advice = [
  "refuses",
  "the target is in another datacenter, peer, partition or namespace, so these calls fail",
  "declare the target in this mesh, and put its host in place of `refused.invalid`",
];
export const UNMATCHED: Advice = [
  "differs",
  "a VirtualService cannot state this match, so the route is left out and later routes get its requests",
  "use one condition for each header and parameter, and no pseudo-headers",
];
