// The filter for RateLimits with `external`. It pauses a request for one check by each one's rate
// limit service (RLS), and responds as Envoy's rate limit filter does.
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { descriptorsOf, type ExternalRateLimit } from "#agent/policy/lookup/descriptors.ts";
import { ProtobufWriter } from "#agent/protocol/protobuf/writer.ts";
import { writeRlsRequest } from "#agent/protocol/rls.ts";
import type {
  FilterRequest,
  FilterResponse,
  HeaderMutation,
  HttpFilter,
} from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { type FilterFactory, perThread } from "#agent/proxy/filters/factory.ts";
import { excessCounter } from "#agent/proxy/filters/rate-limit-reply.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { NO_RETRY_FIELD } from "#agent/proxy/http/request/denial.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { RlsCheck } from "./check.ts";

const WARNINGS = { burst: 1, refillMs: 60_000 };

export const rlsFilter: FilterFactory = {
  create({ externalRateLimits = [] }, { appPort }, proxy) {
    const limits = externalRateLimits.filter(({ exemptPorts }) => !exemptPorts.includes(appPort));
    return limits.length === 0 ? undefined : new RlsFilter(limits, proxy);
  },
};

const stateOf = perThread(({ deps }) => ({
  writer: new ProtobufWriter(),
  warnings: new KeyedRateLimiter(WARNINGS, deps.clock),
}));

class RlsFilter implements HttpFilter<HeaderMutation> {
  readonly #limits: readonly ExternalRateLimit[];
  readonly #proxy: ProxyContext;

  constructor(limits: readonly ExternalRateLimit[], proxy: ProxyContext) {
    this.#limits = limits;
    this.#proxy = proxy;
  }

  onRequest(request: FilterRequest): LocalReply | Pause | undefined {
    const { filterState } = request;
    for (const limit of this.#limits) {
      const check = filterState.findAll(RlsCheck).find((ended) => ended.limit.name === limit.name);
      if (check !== undefined && check === filterState.pause) this.#count(check);
      const stop = check ? this.#enforce(limit, check, request) : this.#startCheck(limit, request);
      if (stop !== undefined) return stop;
    }
    return undefined;
  }

  /** `set` has the x-ratelimit-* headers. Those of a limit with fewer remaining requests stay. */
  onResponse(response: FilterResponse, { add = [], set = [] }: HeaderMutation): void {
    const [, remaining] = set.find(([name]) => name === "x-ratelimit-remaining") ?? [];
    const isLooser = Number(response.header("x-ratelimit-remaining")) <= Number(remaining);
    response.mutate(isLooser ? { add } : { add, set });
  }

  #startCheck(limit: ExternalRateLimit, request: FilterRequest): Pause | undefined {
    const { caller, inbound, view } = request;
    const descriptors = descriptorsOf(limit, {
      caller,
      destination: inbound.reached,
      request: view,
    });
    if (descriptors.length === 0) return undefined;
    const message = writeRlsRequest(stateOf(this.#proxy).writer, limit.domain, descriptors);
    return new RlsCheck({ limit, workload: inbound.at.workload, message }, this.#proxy);
  }

  #enforce(
    limit: ExternalRateLimit,
    { result }: RlsCheck,
    request: FilterRequest,
  ): LocalReply | undefined {
    if (limit.isDryRun) return undefined;
    if (!result.ok) {
      if (limit.provider.failsOpen) return undefined;
      const why = { cause: "connection", by: `rls_failed ${limit.name}` } as const;
      return request.deny(localReply(FAILURES.rls_failed), why);
    }
    const { isOverLimit, limitFields, responseFields: add, requestFields, body } = result.value;
    const set = limit.hasResponseHeaders ? limitFields : [];
    if (isOverLimit) {
      const reply = localReply(FAILURES.rls_limited, [NO_RETRY_FIELD, ...set, ...add]);
      const denied = request.deny(reply, { cause: "connection", by: `rls_limited ${limit.name}` });
      return body === "" ? denied : { ...denied, body };
    }
    if (add.length + set.length > 0) request.watchResponse(this, { add, set });
    return requestFields.length === 0 ? undefined : request.mutate({ add: requestFields });
  }

  #count({ limit, result }: RlsCheck): void {
    const { metrics, log } = this.#proxy.deps;
    const { name: provider } = limit.provider;
    const verdict = result.ok && result.value.isOverLimit ? "over_limit" : "ok";
    metrics
      .counter("ironmesh_rls_checks_total", { provider, result: result.ok ? verdict : "failed" })
      .add();
    if (verdict === "over_limit") excessCounter(metrics, limit).add();
    if (!result.ok && stateOf(this.#proxy).warnings.take(provider) === 0)
      log.warn(`rate limit check failed: the provider ${result.error}`, {
        provider,
        hint: "check that service, and its `envoyRateLimit` entry in the MeshConfig",
      });
  }
}
