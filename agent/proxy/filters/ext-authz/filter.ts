// External authorization (ext_authz) filter, for AuthorizationPolicies with action CUSTOM. It
// consults each matching provider in turn, and applies their mutations to the request and to its
// response. Each provider sees the result of the earlier ones. A second filter, late in a gateway's
// chain, does the same for the ExternalAuth filter of the request's HTTPRoute.
import { assert } from "#agent/base/assert.ts";
import type { ExtAuthzRules } from "#agent/policy/authorization-rules.ts";
import { needsExtAuthz } from "#agent/policy/authz/authorize.ts";
import { clientAddress } from "#agent/policy/authz/client-address.ts";
import { DEFAULT_RETRY } from "#agent/policy/default-route.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import {
  type CheckedField,
  type Field,
  fieldsOf,
  valueIn,
} from "#agent/protocol/ext-authz/check.ts";
import { traceFieldsOf } from "#agent/protocol/trace-headers.ts";
import type { ChainRequest, FilterRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import { writtenFields } from "#agent/proxy/context/identity-headers.ts";
import { connectorToProvider } from "#agent/proxy/context/provider-calls.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { type FilterFactory, perThread } from "#agent/proxy/filters/factory.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { DECISION_FIELD } from "#agent/proxy/http/request/denial.ts";
import { fillFields, type RequestInfo } from "#agent/proxy/http/request/field-values.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { BufferedBody, bodyFor } from "./body.ts";
import { type Allowed, allowedIn, checksIn, ExtAuthzCheck, ExtAuthzClient } from "./client.ts";

/** A check is safe to repeat, so its retries count as stated. */
const CHECK_RETRY = { ...DEFAULT_RETRY, countsResends: true } as const;

/** Applies the mutations of the providers that have allowed the request. */
const APPLY_MUTATIONS: HttpFilter<Allowed, ChainRequest> = {
  onRequest: (request) => applyMutations(request, allowedIn(checksIn(request.filterState))),
  onResponse: (response, allowed) => response.mutate(allowed.response),
};

/**
 * Applies the responses in `pending`, and removes them from it. With `before`, only those of
 * providers whose names sort before it.
 */
function applyMutations(
  request: ChainRequest,
  pending: Map<string, Allowed>,
  before?: string,
): LocalReply | undefined {
  for (const [name, allowed] of pending) {
    if (before !== undefined && name >= before) continue;
    pending.delete(name);
    const { append, query } = allowed;
    const { set, add, remove } = allowed.request;
    const tooLarge = request.mutate({ set, add, remove, append, query });
    if (tooLarge !== undefined) return tooLarge;
    if (mutatesResponse(allowed)) request.watchResponse(APPLY_MUTATIONS, allowed);
  }
  return undefined;
}

export const extAuthz: FilterFactory = {
  create: ({ authorization: { extAuthz: rules } }, _port, proxy) =>
    rules && new ExtAuthzFilter(rules, proxy),
  onSnapshot: ({ workloads }, proxy) => extAuthzClient(proxy).update(workloads),
  // A provider may have allowed the request only because its mutations remove a forged header.
  withoutPolicy: APPLY_MUTATIONS,
};

export const routeAuthz: FilterFactory = {
  create: ({ selector }, _port, proxy) =>
    selector.is === "agent" ? new RouteAuthzFilter([], proxy) : undefined,
};

const extAuthzClient = perThread((proxy) => {
  const { deps, context } = proxy;
  return new ExtAuthzClient({
    ...deps,
    responseHead: context.responseHead,
    soon: (task) => deps.http2.soon(task),
    connect: (stream, provider, workload) => {
      const client = proxy.view?.client(workload);
      const serve = client && connectorToProvider(proxy, client, provider, CHECK_RETRY);
      if (typeof serve === "function") serve(stream);
      else stream.reset();
    },
  });
});

class ExtAuthzFilter implements HttpFilter {
  readonly #rules: readonly ExtAuthzRules[];
  readonly #proxy: ProxyContext;
  readonly #client: ExtAuthzClient;

  constructor(rules: readonly ExtAuthzRules[], proxy: ProxyContext) {
    this.#rules = rules;
    this.#proxy = proxy;
    this.#client = extAuthzClient(proxy);
  }

  onRequest(request: FilterRequest): LocalReply | Pause | undefined {
    const last = checksIn(request.filterState).at(-1);
    // The policy that started the check may have been removed since.
    const isNeeded =
      last && this.#rules.some((rules) => rules.provider.name === last.provider.name);
    return (isNeeded ? this.evaluate(last, request) : undefined) ?? this.#nextCheck(request);
  }

  /** Returns undefined if the provider allowed the request, or failed and is set to fail open. */
  protected evaluate(check: ExtAuthzCheck, request: FilterRequest): LocalReply | undefined {
    const { provider, result, isUnenforceable } = check;
    if (check === request.filterState.pause) this.#client.recordResult(provider, result);
    if (!result.ok) {
      if (provider.failsOpen && !isUnenforceable) return undefined;
      const failed = { ...localReply(FAILURES.ext_authz_failed), status: provider.statusOnError };
      return request.deny(failed, { cause: "connection", by: `ext_authz_failed ${provider.name}` });
    }
    if (result.value.is === "allowed") return undefined;
    const { status, body, fields } = result.value;
    const by = `ext_authz_denied ${provider.name}`;
    const decision = request.recordDenial({ cause: "connection", by });
    const denied = { ...localReply(FAILURES.ext_authz_denied), status, body, decision };
    return { ...denied, fields: [...fields, [DECISION_FIELD, decision]] };
  }

  /** Returns undefined if no further provider must be consulted, after applying all mutations. */
  #nextCheck(request: FilterRequest): LocalReply | Pause | undefined {
    const { caller, filterState, view } = request;
    const { reached: destination, serverName } = request.inbound;
    const checks = checksIn(filterState);
    const pending = filterState.pause && allowedIn(checks);
    for (const rules of this.#rules) {
      const { provider } = rules;
      // A later check implies nothing about this provider, because policies may have changed.
      if (checks.some((check) => check.provider.name === provider.name)) continue;
      const tooLarge = pending && applyMutations(request, pending, provider.name);
      if (tooLarge !== undefined) return tooLarge;
      if (!needsExtAuthz(rules, { caller, destination, request: view, serverName })) continue;
      return bufferBody(provider, request) ?? this.startCheck(provider, request);
    }
    return pending && applyMutations(request, pending);
  }

  protected startCheck(provider: ExtAuthzProvider, request: FilterRequest): ExtAuthzCheck {
    const { head, caller, filterState } = request;
    const { at, workload, reached } = request.inbound;
    const wanted = bodyFor(provider, filterState.pause);
    const all = fieldsOf(head, writtenFields(request));
    const only = provider.form === "grpc" ? provider.onlyHeaders : undefined;
    const fields = only ? all.filter(({ name }) => only.includes(name)) : all;
    const check = {
      head,
      target: head.target,
      fields,
      added: this.#addedFields(provider, request, fields),
      source: { address: caller.address, port: 0, identity: caller.identity },
      destination: { address: reached.address, port: reached.port, identity: workload.identity },
      wallMs: this.#proxy.deps.clock.wallMs(),
      trace: workload.telemetry?.tracing && traceFieldsOf(head),
      // Absent if the request has no body, as in Envoy.
      body: wanted && {
        content: wanted.content,
        isPartial: wanted.state === "too_long",
        isRaw: provider.body?.isRaw === true,
      },
    };
    if (wanted !== undefined) filterState.remove(wanted); // releases the buffered body
    return this.#client.createCheck(provider, check, at.workload, checksIn(filterState));
  }

  /** Fills in the operators of the provider's additional headers. Undefined if they have none. */
  #addedFields(
    provider: ExtAuthzProvider,
    { head, caller, inbound, view, from }: FilterRequest,
    fields: readonly CheckedField[],
  ): readonly Field[] | undefined {
    if (provider.form !== "http" || !provider.added.some(([, value]) => value.includes("%")))
      return undefined;
    assert(from !== undefined, "a request that is checked has a stream");
    const { reached, serverName, certificate } = inbound;
    const direct = `${caller.address}:${from.peerPort}`;
    const client = clientAddress({ caller, destination: reached, request: view });
    const info: RequestInfo = {
      head,
      peers: {
        downstreamAddress: direct,
        downstreamIdentity: caller.identity,
        localAddress: `${reached.address}:${reached.port}`,
        serverName,
        certificate: certificate ?? (caller.identity && `URI=${caller.identity}`),
      },
      client: client === caller.address ? direct : `${client}:0`,
      tls: from.tls,
      protocol: from.http2Client ? "HTTP/2" : `HTTP/1.${head.minorVersion}`,
      wallMs: this.#proxy.deps.clock.wallMs(),
      route: "",
      host: inbound.view.snapshot.host.name,
      cluster: undefined,
    };
    return fillFields(
      provider.added,
      info,
      fields.map(({ name, value }) => [name, valueIn(head, value)]),
    );
  }
}

/** Applies the mutations after routing, so that they cannot select a route that was not checked. */
class RouteAuthzFilter extends ExtAuthzFilter {
  /** Those of the current request. */
  #checks: ExtAuthzCheck[] | undefined;

  override onRequest(request: FilterRequest): LocalReply | Pause | undefined {
    this.#checks = undefined;
    for (const provider of request.router?.authorizers?.(request.head) ?? []) {
      const checks = request.filterState.findAll(ExtAuthzCheck);
      const check = checks.find((made) => isSame(made.provider, provider));
      if (!check) return bufferBody(provider, request) ?? this.startCheck(provider, request);
      const denial = this.evaluate(check, request);
      if (denial !== undefined) return denial;
      this.#checks = [...(this.#checks ?? []), check];
    }
    return undefined;
  }

  onRouted(request: FilterRequest): LocalReply | undefined {
    return this.#checks && applyMutations(request, allowedIn(this.#checks));
  }
}

/** A route's filter may change during a pause. A cluster's index belongs to one snapshot. */
const isSame = (a: ExtAuthzProvider, b: ExtAuthzProvider): boolean =>
  a === b || JSON.stringify({ ...a, cluster: 0 }) === JSON.stringify({ ...b, cluster: 0 });

/** Buffers the request body if the provider needs it. Returns undefined once the check can be sent. */
function bufferBody(
  provider: ExtAuthzProvider,
  request: FilterRequest,
): LocalReply | Pause | undefined {
  const { head, filterState } = request;
  if (provider.body === undefined || head.bodyKind === "none") return undefined;
  const { bytesMax, allowsPartial } = provider.body;
  const wanted = bodyFor(provider, filterState.pause);
  if (!allowsPartial && (wanted?.state === "too_long" || head.contentLength > bytesMax)) {
    const by = `ext_authz_too_long ${provider.name}`;
    return request.deny(localReply(FAILURES.ext_authz_too_long), { cause: "connection", by });
  }
  if (wanted === undefined) return new BufferedBody(provider, head);
  if (wanted.state === "overflow") return localReply(FAILURES.too_many_paused);
  return wanted.state === "receiving" ? localReply(FAILURES.body_timeout) : undefined;
}

const mutatesResponse = ({ response: { set, add, remove } }: Allowed): boolean =>
  set.length + add.length + remove.length > 0;
