// Filter for BodyLimits (docs/design/gateways.md). It denies a declared length at once, before any
// 100 Continue (RFC 9110 10.1.1, 15.5.14). For any other body, it sets the limit that the Exchange
// enforces. No header exempts a request. The bytes of a tunnel are no body, so they do not count.
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { isAnyOperation } from "#agent/policy/authz/clauses.ts";
import { otherReadings } from "#agent/policy/authz/readings.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { selectionInput } from "#agent/policy/lookup/selected-requests.ts";
import { isInScope } from "#agent/policy/policy-scope.ts";
import { headerReader, type RequestView } from "#agent/policy/request-view.ts";
import type { FilterRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { FilterFactory } from "#agent/proxy/filters/factory.ts";
import { withDecision } from "#agent/proxy/http/request/denial.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import type { RequestWatcher } from "#agent/proxy/http/request-watcher.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";

const RESOURCE_EXHAUSTED = 8;

type Policies = NonNullable<LocalWorkload["bodyLimits"]>;

interface Limit {
  readonly name: string;
  readonly bytesMax: number;
}

export const bodyLimitFilter: FilterFactory = {
  create: ({ bodyLimits }, _port, proxy) => bodyLimits && new BodyLimitFilter(bodyLimits, proxy),
};

class BodyLimitFilter implements HttpFilter {
  readonly #policies: Policies;
  readonly #proxy: ProxyContext;

  constructor(policies: Policies, proxy: ProxyContext) {
    this.#policies = policies;
    this.#proxy = proxy;
  }

  onRequest(request: FilterRequest): LocalReply | undefined {
    const { bodyKind, contentLength } = request.head;
    const limit = bodyKind === "none" ? undefined : this.#smallestLimit(request);
    if (limit === undefined) return undefined;
    const receivedBytes = request.active?.requestBody.contentBytes ?? 0;
    if (Math.max(contentLength, receivedBytes) > limit.bytesMax)
      return this.#deny(request, request.view, limit);
    if (bodyKind === "chunked") request.watch(this.#denyLater(request, limit));
    return undefined;
  }

  #smallestLimit(request: FilterRequest): Limit | undefined {
    const input = selectionInput(request);
    let smallest: Limit | undefined;
    for (const { name, scope, rules } of this.#policies) {
      if (!isInScope(scope, input.destination, input.request.authority)) continue;
      let bytesMax = limitFor(rules, input);
      for (const other of otherReadings(input))
        bytesMax = Math.min(bytesMax, limitFor(rules, other));
      if (bytesMax < (smallest?.bytesMax ?? Infinity)) smallest = { name, bytesMax };
    }
    return smallest;
  }

  #denyLater(request: FilterRequest, limit: Limit): RequestWatcher {
    // Only these are copied, because every gRPC call comes this way.
    const { method, path, authority, scheme } = request.view;
    const deny = (): LocalReply =>
      this.#deny(request, { method, path, authority, scheme, ...headerReader([]) }, limit);
    return { checkBody: (contentBytes) => (contentBytes > limit.bytesMax ? deny : undefined) };
  }

  #deny(request: FilterRequest, view: RequestView, { name, bytesMax }: Limit): LocalReply {
    this.#proxy.deps.metrics.counter("ironmesh_body_limited_total", { limit: name }).add();
    const why = { cause: "connection", by: `body_too_large ${name} ${bytesMax}` } as const;
    const reply = { ...localReply(FAILURES.body_too_large), grpcStatus: RESOURCE_EXHAUSTED };
    return withDecision(reply, request.recordDenial(why, view), why);
  }
}

/** The first matching rule applies. An earlier one that matches another spelling can lower its limit. */
function limitFor(rules: Policies[number]["rules"], input: AuthzInput): number {
  let smallest = Infinity;
  for (const { to, bytesMax = Infinity } of rules) {
    if (to.length > 0 && !isAnyOperation(to, input, "deny")) continue;
    smallest = Math.min(smallest, bytesMax);
    if (to.length === 0 || isAnyOperation(to, input)) break;
  }
  return smallest;
}
