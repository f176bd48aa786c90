// Rate limit filter of one local workload, applied to each request and datagram that policy
// admitted. Token buckets are shared by all threads: the workload's own are in slots, and
// per-caller buckets are in the shared table. Keys that do not fit in the table share the limit's
// own bucket. So a flood of made-up keys costs no memory, and hurts only its sender and the few
// callers that share its part of the table.

import { networkOf } from "../../base/net/ip-text.ts";
import type { Slots } from "../../base/slots.ts";
import type { Counter, SeriesTable } from "../../observe/metrics/series.ts";
import type { OperationMatch } from "../../policy/authorization-rules.ts";
import type { AuthzInput, ReachedPort } from "../../policy/authz/attributes.ts";
import { matchesOperations } from "../../policy/authz/authorize.ts";
import { clientAddress } from "../../policy/authz/client-address.ts";
import type { RateLimit } from "../../policy/local-workload.ts";
import { type Caller, type RequestView, repeatedValues } from "../../policy/request-view.ts";
import type { KeyedBuckets } from "../../resilience/keyed-buckets.ts";
import { type Rate, rateOf, returnToken, takeToken } from "../../resilience/token-bucket.ts";
import type { Inbound } from "../context/arrival.ts";
import type { FilterRequest, HttpFilter } from "../context/http-filter.ts";
import type { MeshView } from "../context/mesh-view.ts";
import type { ProxyContext } from "../context/proxy-context.ts";
import { NO_RETRY_FIELD } from "../http/request/denial.ts";
import { type LocalReply, localReply } from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import type { FilterFactory } from "./factory.ts";

/**
 * Only this much of a header value distinguishes callers, because hashing time grows with length.
 */
const HEADER_CHARS_MAX = 256;

export const rateLimit: FilterFactory = {
  create: ({ rateLimits }, _port, proxy) => rateLimits && new RateLimitFilter(rateLimits, proxy),
};

class RateLimitFilter implements HttpFilter {
  readonly #limiter: RateLimiter;
  readonly #proxy: ProxyContext;

  constructor(limits: readonly RateLimit[], proxy: ProxyContext) {
    this.#limiter = new RateLimiter(limits, proxy.deps);
    this.#proxy = proxy;
  }

  onRequest(request: FilterRequest): LocalReply | undefined {
    if (request.hasPassed) return undefined;
    const { caller, inbound, view } = request;
    const limiter = this.#limiter;
    const reply = limiter.refusalOf(caller, inbound.reached, view, this.#proxy.context.recentMs);
    return reply && request.deny(reply, { cause: "rate_limit", by: limiter.refusedBy });
  }
}

/** The arrays are indexed like snapshot.workloads. */
const datagramLimiters = new WeakMap<MeshView, RateLimiter[]>();

/** Returns the limiter that a workload's UDP flows share, or undefined if it has no rate limits. */
export function datagramLimiter(
  proxy: ProxyContext,
  { view, at, workload: { rateLimits } }: Inbound,
): RateLimiter | undefined {
  if (rateLimits === undefined) return undefined;
  const limiters = datagramLimiters.get(view) ?? [];
  datagramLimiters.set(view, limiters);
  limiters[at.workload] ??= new RateLimiter(rateLimits, proxy.deps);
  return limiters[at.workload];
}

interface RateLimiterDeps {
  readonly slots: Slots;
  readonly buckets: KeyedBuckets;
  readonly metrics: SeriesTable;
}

class Limit {
  readonly #config: RateLimit;
  readonly #rate: Rate;
  /** The operations that can match a datagram, which has no method, path or host. */
  readonly #ofPorts: readonly OperationMatch[];
  readonly #deps: RateLimiterDeps;
  #refused: Counter | undefined;
  #shared: Counter | undefined;
  /** The bucket used last: an index into the table, or -1 for the limit's own. */
  #bucket = -1;

  constructor(config: RateLimit, deps: RateLimiterDeps) {
    this.#config = config;
    this.#rate = rateOf(config.requests, config.perMs, config.burst);
    this.#ofPorts = config.to.filter(namesPortsOnly);
    this.#deps = deps;
  }

  get name(): string {
    return this.#config.name;
  }

  counts(caller: Caller, reached: ReachedPort, request: RequestView | undefined): boolean {
    const { to } = this.#config;
    if (request !== undefined || to.length === 0)
      return matchesOperations(to, caller, reached, request);
    return this.#ofPorts.length > 0 && matchesOperations(this.#ofPorts, caller, reached, undefined);
  }

  /** Takes a token. Returns 0 on success, otherwise the milliseconds until one may be available. */
  take(attributes: AuthzInput, nowMs: number): number {
    const { slots, buckets } = this.#deps;
    this.#bucket = this.#find(attributes, nowMs);
    return this.#bucket < 0
      ? takeToken(slots, this.#config.slot, this.#rate, nowMs)
      : buckets.take(this.#bucket, this.#rate, nowMs);
  }

  giveBack(): void {
    const { slots, buckets } = this.#deps;
    if (this.#bucket < 0) returnToken(slots, this.#config.slot, this.#rate);
    else returnToken(buckets.slots, this.#bucket, this.#rate);
  }

  #find(attributes: AuthzInput, nowMs: number): number {
    const { caller, request } = attributes;
    const { byIdentity, byAddress, byHeader, name, slot } = this.#config;
    if (!byIdentity && byAddress === undefined && byHeader === undefined) return -1;
    const identity = byIdentity ? (caller.identity ?? "") : "";
    const value = byHeader === undefined ? undefined : request && onlyValue(request, byHeader);
    const header = value === undefined ? "" : `=${value.slice(0, HEADER_CHARS_MAX)}`;
    // No part contains a newline. The slot identifies the limit, workload and rate.
    const network = networkOf(clientAddress(attributes));
    const key = `${slot}\n${identity}\n${header}\n${byAddress === true ? network : ""}`;
    const by = caller.identity ?? network;
    const found = this.#deps.buckets.find(key, nowMs, by);
    if (found !== undefined) return found;
    const { metrics } = this.#deps;
    this.#shared ??= metrics.counter("ironmesh_rate_limit_shared_total", { limit: name });
    this.#shared.add();
    return -1;
  }

  countRefused(): void {
    const { metrics } = this.#deps;
    this.#refused ??= metrics.counter("ironmesh_rate_limited_total", { limit: this.name });
    this.#refused.add();
  }

  reply(waitMs: number): LocalReply {
    const { name, requests, perMs } = this.#config;
    const seconds = String(Math.max(1, Math.ceil(waitMs / 1_000)));
    const reply = localReply(FAILURES.rate_limited, [
      ["retry-after", seconds],
      NO_RETRY_FIELD,
      // Envoy's format, after draft-ietf-httpapi-ratelimit-headers-03. The window is in whole
      // seconds.
      ["x-ratelimit-limit", `${requests}, ${requests};w=${Math.max(1, Math.round(perMs / 1_000))}`],
      ["x-ratelimit-remaining", "0"],
      ["x-ratelimit-reset", seconds],
    ]);
    return { ...reply, body: `${reply.body} (${name})\n` };
  }
}

/**
 * Undefined if the header is absent or repeated. Apps differ in which line they read, so a further
 * line must not select a new bucket (ADR 101).
 */
function onlyValue(request: RequestView, name: string): string | undefined {
  const value = request.header(name);
  return repeatedValues(request, name, value) === undefined ? value : undefined;
}

const namesPortsOnly = ({ ports: _, notPorts: __, ...rest }: OperationMatch): boolean =>
  Object.values(rest).every((clause) => clause === undefined);

export class RateLimiter {
  readonly #limits: readonly Limit[];
  readonly #charged: Limit[] = [];
  /** The limit that rejected last; #waitMs is the time until it may have capacity. */
  refusedBy = "";
  #waitMs = 0;

  constructor(limits: readonly RateLimit[], deps: RateLimiterDeps) {
    this.#limits = limits.map((limit) => new Limit(limit, deps));
  }

  /**
   * Counts the request against every limit that applies, and returns undefined if all have
   * capacity. Otherwise counts it against none and returns the rejection.
   */
  refusalOf(
    caller: Caller,
    reached: ReachedPort,
    request: RequestView,
    nowMs: number,
  ): LocalReply | undefined {
    return this.#take(caller, reached, request, nowMs)?.reply(this.#waitMs);
  }

  /** The same check for a datagram. Limits by operation apply only if they match on ports alone. */
  refusesDatagram(caller: Caller, reached: ReachedPort, nowMs: number): boolean {
    return this.#take(caller, reached, undefined, nowMs) !== undefined;
  }

  #take(
    caller: Caller,
    reached: ReachedPort,
    request: RequestView | undefined,
    nowMs: number,
  ): Limit | undefined {
    const charged = this.#charged;
    charged.length = 0;
    for (const limit of this.#limits) {
      if (!limit.counts(caller, reached, request)) continue;
      const waitMs = limit.take({ caller, destination: reached, request }, nowMs);
      if (waitMs > 0) {
        for (const other of charged) other.giveBack();
        this.refusedBy = limit.name;
        this.#waitMs = waitMs;
        limit.countRefused();
        return limit;
      }
      charged.push(limit);
    }
    return undefined;
  }
}
