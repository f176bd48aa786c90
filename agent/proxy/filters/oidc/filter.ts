// OpenID Connect filter (OIDCAuthentication). Its first part removes our cookies and forged claim
// headers, before plug-ins and ext_authz see them. Its second part follows the JWT filter, and
// identifies the user.
import { NO_BYTES } from "#agent/base/bytes.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { coversHost, requiresLogin } from "#agent/policy/oidc/policy.ts";
import { barePath } from "#agent/policy/request-view.ts";
import { forbidTrailer } from "#agent/protocol/http1/body.ts";
import { appendFields, replaceQuery } from "#agent/protocol/http1/extend.ts";
import { dropLookAlikes, foldedName } from "#agent/protocol/http1/strip.ts";
import type { FilterRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { oidc, oidcSanitizer } from "#agent/proxy/filters/chain.ts";
import { claimHeadersOf } from "#agent/proxy/filters/jwt.ts";
import type { Pause } from "#agent/proxy/http/paused-request.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { NO_COOKIES, PolicyCookies, takeCookies } from "./cookies.ts";
import { LoginFlow, type OidcThread, type PreparedPolicy } from "./login-flow.ts";
import { Queries, type SendQuery } from "./queries.ts";
import { SessionCache } from "./session-cache.ts";

const CALLBACKS_PER_CLIENT = { burst: 50, refillMs: 200 };
const CALLBACKS_PER_POLICY = { burst: 500, refillMs: 20 };

/** Clear the returned queries when a cookie key may have changed. */
export function installOidc(
  proxy: ProxyContext,
  cipher: OidcThread["cipher"],
  send: SendQuery,
): Queries {
  const thread: OidcThread = {
    proxy,
    cipher,
    queries: new Queries(send, proxy.deps),
    sessions: new SessionCache(),
    clientLimiter: new KeyedRateLimiter(CALLBACKS_PER_CLIENT, proxy.deps.clock),
    policyLimiter: new KeyedRateLimiter(CALLBACKS_PER_POLICY, proxy.deps.clock),
  };
  const filters = new WeakMap<LocalWorkload, OidcFilter>();
  const create = (workload: LocalWorkload): OidcFilter | undefined => {
    if (workload.oidc !== undefined && !filters.has(workload))
      filters.set(workload, new OidcFilter(workload, thread));
    return filters.get(workload);
  };
  oidcSanitizer.install(proxy, { create: (workload) => create(workload)?.sanitizer });
  oidc.install(proxy, { create });
  return thread.queries;
}

class OidcFilter implements HttpFilter {
  readonly sanitizer: HttpFilter = { onRequest: (request) => this.#sanitize(request) };
  readonly #thread: OidcThread;
  readonly #policies: readonly PreparedPolicy[];
  readonly #cookiePrefixes: ReadonlySet<string>;
  readonly #ownPaths: ReadonlySet<string>;
  /** Those of all policies, because a public path or another host may reach the same app. */
  readonly #claimHeaders: readonly Uint8Array[];
  readonly #allClaimHeaders: readonly Uint8Array[];
  /** Those of the current request. Both parts run in one event, also after a pause. */
  #sent = NO_COOKIES;

  constructor({ oidc: policies = [], tokenRules = [] }: LocalWorkload, thread: OidcThread) {
    this.#thread = thread;
    this.#policies = policies.map((policy) => ({
      policy,
      digest: thread.cipher.sha256(JSON.stringify(policy)),
      cookies: new PolicyCookies(thread.cipher.sha256(policy.name)),
    }));
    this.#cookiePrefixes = new Set(this.#policies.map(({ cookies }) => cookies.prefix));
    this.#ownPaths = new Set(
      policies.flatMap((policy) => [policy.callbackPath, policy.logoutPath]),
    );
    const names = new Set(claimHeadersOf(policies));
    for (const name of names) forbidTrailer(name);
    this.#claimHeaders = [...names].map(foldedName);
    this.#allClaimHeaders = [...names.union(new Set(claimHeadersOf(tokenRules)))].map(foldedName);
  }

  #sanitize({ head }: FilterRequest): LocalReply | undefined {
    for (const name of this.#claimHeaders) dropLookAlikes(head, name);
    const sent = takeCookies(head, this.#cookiePrefixes);
    this.#sent = sent ?? NO_COOKIES;
    return sent === undefined ? localReply(FAILURES.head_too_long) : undefined;
  }

  onRequest(request: FilterRequest): LocalReply | Pause | undefined {
    const input = inputOf(request);
    const path = barePath(request.view.path);
    if (this.#ownPaths.has(path)) {
      const atHost = this.#policies.filter(({ policy }) => coversHost(policy, input));
      const served =
        this.#serveCallback(
          request,
          atHost.filter(({ policy }) => policy.callbackPath === path),
        ) ??
        this.#serveLogout(
          request,
          atHost.filter(({ policy }) => policy.logoutPath === path),
        );
      if (served !== undefined) return served;
    }
    const prepared = this.#policies.find(({ policy }) => requiresLogin(policy, input));
    const { headView } = this.#thread.proxy;
    if (prepared === undefined || (prepared.policy.allowsBearerTokens && headView.token))
      return undefined;
    const flow = new LoginFlow(this.#thread, prepared, request, this.#sent);
    const session = flow.loadKey() ?? flow.authenticate();
    if ("is" in session) return session;
    headView.token = session;
    // The app must see the same user as the policies, even if a token or ext_authz named another.
    for (const name of this.#allClaimHeaders) dropLookAlikes(request.head, name);
    return appendFields(request.head, session.output)
      ? undefined
      : localReply(FAILURES.head_too_long);
  }

  #serveCallback(request: FilterRequest, candidates: readonly PreparedPolicy[]) {
    const { query } = request.head;
    const state = /(?:^|&)state=([\w-]+)/.exec(query)?.[1] ?? "";
    const prepared =
      candidates.find(({ cookies }) => this.#sent.has(cookies.loginName(state))) ?? candidates[0];
    if (prepared === undefined) return undefined;
    replaceQuery(request.head, NO_BYTES); // keeps the code out of logs
    const flow = new LoginFlow(this.#thread, prepared, request, this.#sent);
    return flow.loadKey() ?? flow.finishLogin(state, query);
  }

  #serveLogout(request: FilterRequest, candidates: readonly PreparedPolicy[]) {
    const prepared =
      candidates.find(({ cookies }) => cookies.readSession(this.#sent) !== "") ?? candidates[0];
    if (prepared === undefined) return undefined;
    const flow = new LoginFlow(this.#thread, prepared, request, this.#sent);
    return (
      flow.loadKey() ??
      flow.logOut(candidates.flatMap(({ cookies }) => cookies.writeSession(this.#sent, "", 0)))
    );
  }

  /** A tunnel keeps the user that it started with. A new policy closes one that has none. */
  onTunnel(request: FilterRequest): LocalReply | undefined {
    const isDenied =
      request.view.user === undefined &&
      this.#policies.some(({ policy }) => requiresLogin(policy, inputOf(request)));
    return isDenied ? localReply(FAILURES.oidc_login_required) : undefined;
  }
}

const inputOf = ({ caller, inbound, view }: FilterRequest): AuthzInput => ({
  caller,
  destination: inbound.reached,
  request: view,
});
