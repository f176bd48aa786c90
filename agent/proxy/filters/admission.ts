// The admission steps for requests to a local workload: authentication, ext_authz, authorization,
// rate limits and concurrency limits. agent/proxy/filters/chain.ts defines their order.
import { networkOf } from "../../base/net/ip-text.ts";
import type { Denial } from "../../observe/logs/denial-log.ts";
import type { AuthzInput, ReachedPort } from "../../policy/authz/attributes.ts";
import {
  authorizeRequest,
  hasAuditOrDryRun,
  isOpen,
  needsExtAuthz,
} from "../../policy/authz/authorize.ts";
import { clientAddress } from "../../policy/authz/client-address.ts";
import type { ExtAuthzProvider } from "../../policy/ext-authz-provider.ts";
import type { Caller, RequestView } from "../../policy/request-view.ts";
import type { HeaderField } from "../../policy/routing.ts";
import { type Field, fieldsOf } from "../../protocol/ext-authz/check.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { traceFieldsOf } from "../../protocol/trace-headers.ts";
import type { Share } from "../../resilience/fair-shares.ts";
import {
  byPeerAuthentication,
  deniedAt,
  type Inbound,
  violatesStrictMtls,
} from "../context/arrival.ts";
import {
  CLIENT_CERTIFICATE,
  callerFields,
  clientOf,
  isGateway,
} from "../context/identity-headers.ts";
import type { ProxyContext } from "../context/proxy-context.ts";
import type { Pause } from "../http/paused-request.ts";
import { DECISION_FIELD, withDecision } from "../http/request/denial.ts";
import { type LocalReply, localReply } from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import type { AdmissionSteps } from "./chain.ts";
import { hasQueued, queueTimeoutReply, ticketFor } from "./concurrency-limit.ts";
import { BufferedBody, bodyFor } from "./ext-authz/body.ts";
import { allowedIn, type ExtAuthzCheck, lastCheckIn, wasChecked } from "./ext-authz/client.ts";
import { amendedFields, amendedTarget, amendedView, asRead } from "./ext-authz/mutations.ts";
import { type JwtFilter, jwtRejection } from "./jwt.ts";
import { RateLimiter } from "./rate-limit.ts";

/** Returns undefined if the workload has no rate limits, which is the common case. */
export function limiterOf(
  proxy: ProxyContext,
  { view, at, workload }: Inbound,
): RateLimiter | undefined {
  const { rateLimits } = workload;
  if (rateLimits === undefined) return undefined;
  return view.limiter(at.workload, () => new RateLimiter(rateLimits, proxy.deps));
}

/** Maximum cached shares for the clients of one trusted proxy. */
const CLIENTS_MAX = 1_024;

/** Admission for one caller to one port, under one snapshot. */
export class Admission implements AdmissionSteps {
  readonly #proxy: ProxyContext;
  readonly #inbound: Inbound;
  readonly #caller: Caller;
  /** Identifies the current request's client for fair sharing of limited capacity. */
  #callerKey: string;
  /**
   * True if trusted proxies name the clients. Mesh members are counted by identity instead, because
   * they could write any address.
   */
  readonly #isProxied: boolean;
  readonly #reached: ReachedPort;
  readonly #limiter: RateLimiter | undefined;
  /** The current request's share, if the app has a concurrency limit. */
  share: Share | undefined;
  /**
   * Shares by client. A queued request waits in one, and later requests of that client queue behind
   * it.
   */
  readonly #shares = new Map<string, Share>();
  readonly #violatesStrictMtls: boolean;
  /** The JWT rules for all requests. Undefined if there are none. */
  readonly #allUsers: JwtFilter | undefined;
  /** The JWT rules that apply to the current request. */
  #users: JwtFilter | undefined;

  constructor(proxy: ProxyContext, inbound: Inbound, caller: Caller) {
    this.#proxy = proxy;
    this.#inbound = inbound;
    this.#caller = caller;
    this.#callerKey = caller.identity ?? networkOf(caller.address);
    this.#reached = inbound.reached;
    this.#limiter = limiterOf(proxy, inbound);
    this.share = this.#shareOf(this.#callerKey);
    this.#isProxied =
      inbound.reached.trustedProxies !== undefined &&
      (caller.identity === undefined || isGateway(inbound, caller));
    this.#violatesStrictMtls = violatesStrictMtls(caller, inbound.at.port);
    this.#allUsers = proxy.endUsers.of(inbound.workload.tokenRules);
  }

  #shareOf(key: string): Share | undefined {
    const { concurrencyLimit } = this.#inbound.workload;
    if (concurrencyLimit === undefined) return undefined;
    const known = this.#shares.get(key);
    if (known !== undefined) return known;
    const share = this.#proxy.shares.of(concurrencyLimit, this.#caller, key);
    if (this.#shares.size >= CLIENTS_MAX) this.#shares.clear();
    this.#shares.set(key, share);
    return share;
  }

  /** The network of the client that trusted proxies name for the current request. */
  get client(): string | undefined {
    return this.#isProxied ? this.#callerKey : undefined;
  }

  #identifyClient(request: RequestView): void {
    if (!this.#isProxied) return;
    const attributes = { caller: this.#caller, destination: this.#reached, request };
    this.#callerKey = networkOf(clientAddress(attributes));
    this.share = this.#shareOf(this.#callerKey);
  }

  authenticate(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined {
    const { headView } = this.#proxy;
    this.#identifyClient(request);
    // A tunnel keeps the user that it started with.
    if (request === headView) headView.setUser(undefined, undefined);
    if (this.#violatesStrictMtls)
      return this.#denied(
        localReply(FAILURES.denied),
        byPeerAuthentication(this.#inbound),
        request,
      );
    this.#users = this.#allUsers?.for(this.#reached, request.authority);
    if (this.#users === undefined || request !== headView) return undefined;
    const wallMs = this.#proxy.deps.clock.wallMs();
    const found = this.#users.admit(headView, wallMs, pause, this.#callerKey);
    if (found?.is !== "refused") return found;
    const why = { cause: "authentication", by: found.reason } as const;
    return this.#denied(jwtRejection(found, headView), why, request);
  }

  /**
   * Called when the request is forwarded to the app. Removes its tokens, unless they are to be
   * forwarded.
   */
  release(head: RequestHead): void {
    this.#users?.stripTokens(head, this.#proxy.deps.clock.wallMs());
  }

  checkExtAuthz(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined {
    const { extAuthz } = this.#inbound.workload.authorization;
    if (extAuthz === undefined) return undefined;
    const finished = lastCheckIn(pause);
    // The policy that started the check may have been removed since.
    const isWanted = extAuthz.some(({ provider }) => provider.name === finished?.provider.name);
    const stopped =
      finished && isWanted ? this.#evaluateCheck(finished, request, finished === pause) : undefined;
    if (stopped !== undefined) return stopped;
    for (const rules of extAuthz) {
      const { provider } = rules;
      if (wasChecked(provider, pause)) continue;
      const seen = amendedView(request, allowedIn(pause, provider.name));
      const attributes = this.#attributesOf(seen);
      if (!needsExtAuthz(rules, attributes)) continue;
      return this.#bufferBody(provider, request, pause) ?? this.#startCheck(provider, pause);
    }
    return undefined;
  }

  /**
   * Buffers the request body if the provider needs it. Returns undefined when the check can be
   * sent.
   */
  #bufferBody(
    provider: ExtAuthzProvider,
    request: RequestView,
    pause: Pause | undefined,
  ): LocalReply | Pause | undefined {
    const { context } = this.#proxy;
    const { bodyKind, contentLength } = context.requestHead;
    if (provider.body === undefined || bodyKind === "none") return undefined;
    const { bytesMax, allowsPartial } = provider.body;
    const wanted = bodyFor(provider, pause);
    if (!allowsPartial && (wanted?.state === "longer" || contentLength > bytesMax)) {
      const by = `ext_authz_body_too_large ${provider.name}`;
      return this.#denied(
        localReply(FAILURES.ext_authz_too_long),
        { cause: "connection", by },
        request,
      );
    }
    if (wanted === undefined) return new BufferedBody(provider, context.requestHead, pause);
    if (wanted.state === "overflow") return localReply(FAILURES.too_many_paused);
    return wanted.state === "coming" ? localReply(FAILURES.body_timeout) : undefined;
  }

  #startCheck(provider: ExtAuthzProvider, pause: Pause | undefined): ExtAuthzCheck {
    const wanted = bodyFor(provider, pause);
    const { extAuthz, context, deps } = this.#proxy;
    const { at, workload } = this.#inbound;
    const head = context.requestHead;
    const target = this.#users?.targetWithoutTokens(head, deps.clock.wallMs()) ?? head.target;
    const check = {
      head,
      target: amendedTarget(target, allowedIn(pause, provider.name)),
      fields: this.#fieldsForProvider(provider, pause),
      source: { address: this.#caller.address, port: 0, identity: this.#caller.identity },
      destination: { ...this.#reached, identity: workload.identity },
      wallMs: deps.clock.wallMs(),
      trace: workload.telemetry?.tracing && traceFieldsOf(head),
      // Absent if the request has no body, as in Envoy.
      body: wanted && {
        content: wanted.content,
        isPartial: wanted.state === "longer",
        isRaw: provider.body?.isRaw === true,
      },
    };
    const before = wanted === undefined ? pause : wanted.before; // releases the buffered body
    return extAuthz.createCheck(provider, check, at.workload, before);
  }

  /** Returns the headers that the app would receive if no further provider were consulted. */
  #fieldsForProvider({ name }: ExtAuthzProvider, pause: Pause | undefined): readonly Field[] {
    const { head, added } = this.#proxy.headView;
    const isForwarded = head.find("x-forwarded-for") >= 0;
    // Only for a port of the agent itself. callerFields() covers the certificate of an app's
    // client.
    const certificate =
      this.#inbound.at.port.endsTls === undefined ? this.#inbound.certificate : undefined;
    const client = clientOf(this.#inbound, this.#caller, head);
    const own: HeaderField[] = [
      ...callerFields(this.#inbound, this.#caller, isForwarded, client),
      ...(certificate === undefined ? [] : [[CLIENT_CERTIFICATE, certificate] as const]),
    ];
    const fields = [...fieldsOf(head), ...[...own, ...(added?.fields ?? [])].map(asRead)];
    return amendedFields(fields, allowedIn(pause, name));
  }

  /**
   * Returns undefined if the provider allowed the request, or failed and is configured to fail
   * open. `isNew`: this check is the request's most recent pause.
   */
  #evaluateCheck(
    { provider, result: reply, isUnenforceable: isUndoable }: ExtAuthzCheck,
    request: RequestView,
    isNew: boolean,
  ): LocalReply | undefined {
    if (isNew) this.#proxy.extAuthz.recordResult(provider, reply);
    if (!reply.ok) {
      if (provider.failsOpen && !isUndoable) return undefined;
      const failed = { ...localReply(FAILURES.ext_authz_failed), status: provider.statusOnError };
      return this.#denied(
        failed,
        { cause: "connection", by: `ext_authz_failed ${provider.name}` },
        request,
      );
    }
    if (reply.value.is === "allowed") return undefined;
    const { status, body, fields } = reply.value;
    const why = { cause: "connection", by: `ext_authz_denied ${provider.name}` } as const;
    const decision = this.#recordDenial(why, request);
    const denied = { ...localReply(FAILURES.ext_authz_denied), status, body, decision };
    return { ...denied, fields: [...fields, [DECISION_FIELD, decision]] };
  }

  withMutations(request: RequestView, pause: Pause): RequestView {
    return amendedView(request, allowedIn(pause));
  }

  audit(request: RequestView, pause: Pause | undefined): void {
    const { workload } = this.#inbound;
    if (!hasAuditOrDryRun(workload.authorization) || hasQueued(pause)) return;
    this.#proxy.policyLog.record(workload, this.#attributesOf(request));
  }

  auditTunnel(request: RequestView): void {
    this.#proxy.policyLog.recordTunnel(this.#inbound.workload, this.#attributesOf(request));
  }

  authorize(request: RequestView): LocalReply | undefined {
    const { workload, serverName } = this.#inbound;
    const { authorization } = workload;
    if (isOpen(authorization)) return undefined;
    const verdict = authorizeRequest(
      authorization,
      this.#caller,
      this.#reached,
      request,
      serverName,
    );
    if (verdict.allowed) return undefined;
    const { policy, reason } = verdict;
    const labels = {
      workload: `${workload.namespace}/${workload.name}`,
      port: `${this.#reached.port}`,
    };
    this.#proxy.deps.metrics.counter("ironmesh_requests_denied_total", labels).add();
    return this.#denied(deniedBy(policy, reason), { cause: "authorization", by: policy }, request);
  }

  limit(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined {
    // A queued request was already counted by the rate limits when it arrived.
    const refusal = hasQueued(pause) ? undefined : this.#rateLimited(request);
    return refusal ?? (this.share && this.#queue(this.share, request, pause));
  }

  #queue(
    share: Share,
    request: RequestView,
    pause: Pause | undefined,
  ): LocalReply | Pause | undefined {
    const ticket = ticketFor(share, request, pause);
    if (ticket !== "refused") return ticket;
    const by = this.#inbound.workload.concurrencyLimit?.name ?? "";
    this.#proxy.deps.metrics.counter("ironmesh_concurrency_limited_total", { limit: by }).add();
    return this.#denied(queueTimeoutReply(share, by), { cause: "concurrency", by }, request);
  }

  #rateLimited(request: RequestView): LocalReply | undefined {
    const limiter = this.#limiter;
    if (limiter === undefined) return undefined;
    const { recentMs } = this.#proxy.context;
    const refusal = limiter.refusalOf(this.#caller, this.#reached, request, recentMs);
    return (
      refusal && this.#denied(refusal, { cause: "rate_limit", by: limiter.refusedBy }, request)
    );
  }

  #denied(reply: LocalReply, why: Pick<Denial, "cause" | "by">, request: RequestView): LocalReply {
    return withDecision(reply, this.#recordDenial(why, request));
  }

  #attributesOf(request: RequestView): AuthzInput & { readonly request: RequestView } {
    const { serverName } = this.#inbound;
    return { caller: this.#caller, destination: this.#reached, request, serverName };
  }

  #recordDenial(why: Pick<Denial, "cause" | "by">, request: RequestView): string {
    const { serverName } = this.#inbound;
    const about = { ...deniedAt(this.#inbound), caller: this.#caller, request, serverName };
    return this.#proxy.deps.decisions.record({ ...why, ...about });
  }
}

function deniedBy(policy: string, reason: string): LocalReply {
  return {
    ...localReply(FAILURES.denied, [["x-ironmesh-policy", policy]]),
    details: `rbac_access_denied_matched_policy[${policy}]`,
    body: `${FAILURES.denied.body} (${policy}: ${reason})\n`,
  };
}
