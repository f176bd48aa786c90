// JWT authentication filter (RequestAuthentication): identifies a request's end user by its tokens,
// and passes claims to the app in headers.

import type { ReachedPort } from "#agent/policy/authz/attributes.ts";
import { Authenticator, MISSING } from "#agent/policy/jwt/authenticate.ts";
import { JwksCache, type JwksUpdate } from "#agent/policy/jwt/jwks-cache.ts";
import { isPreflight } from "#agent/policy/jwt/token-locations.ts";
import type { RefusedToken } from "#agent/policy/jwt/validate.ts";
import { JwtVerifier, type Verification } from "#agent/policy/jwt/verifier.ts";
import type { ClaimOutput, TokenRule } from "#agent/policy/jwt-rules.ts";
import { isInScope } from "#agent/policy/policy-scope.ts";
import { forbidTrailer } from "#agent/protocol/http1/body.ts";
import { appendFields } from "#agent/protocol/http1/extend.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { cutQuery, dropLookAlikes, foldedName } from "#agent/protocol/http1/strip.ts";
import type { FilterRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { HeadView } from "#agent/proxy/http/request/head-view.ts";
import { hideParam } from "#agent/proxy/http/request/record-text.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { type FilterFactory, perThread } from "./factory.ts";

/** Maximum length of the request URL that `www-authenticate` repeats, as in Envoy. */
const REALM_CHARS_MAX = 256;

export const jwt: FilterFactory = {
  create({ tokenRules }, _port, proxy) {
    const authenticator = jwtAuthenticators(proxy).of(tokenRules);
    return authenticator && new JwtFilter(authenticator, proxy);
  },
  onSnapshot({ workloads }, proxy) {
    const rules = workloads.flatMap(({ tokenRules }) => (tokenRules ? [tokenRules] : []));
    jwtAuthenticators(proxy).update(rules);
  },
};

/**
 * Drops the client's copies of claim headers before ext_authz and plug-ins, which would
 * otherwise take them for verified.
 */
export const jwtSanitizer: FilterFactory = {
  create({ tokenRules, authorization, plugins }, _port, proxy) {
    const all = jwtAuthenticators(proxy).of(tokenRules);
    if (all === undefined || (authorization.extAuthz ?? plugins) === undefined) return undefined;
    return {
      onRequest: ({ inbound, head }) =>
        void all.for(inbound.reached, head.authority)?.sanitize(head),
    };
  },
};

/** Has no onTunnel(), because a tunnel keeps the user that it started with. */
class JwtFilter implements HttpFilter {
  readonly #all: JwtAuthenticator;
  readonly #proxy: ProxyContext;
  /** The rules that apply to the current request. */
  #current: JwtAuthenticator | undefined;

  constructor(all: JwtAuthenticator, proxy: ProxyContext) {
    this.#all = all;
    this.#proxy = proxy;
  }

  onRequest(request: FilterRequest): LocalReply | Pause | undefined {
    const { headView, deps } = this.#proxy;
    this.#current = this.#all.for(request.inbound.reached, headView.authority);
    if (this.#current === undefined) return undefined;
    const { filterState, clientKey } = request;
    const found = this.#current.admit(headView, deps.clock.wallMs(), filterState, clientKey);
    if (found?.is !== "refused") return found;
    const why = { cause: "authentication", by: found.reason } as const;
    return request.deny(jwtRejection(found, headView), why);
  }

  onRouted({ head }: FilterRequest): undefined {
    this.#current?.stripTokens(head);
  }

  onPaused(state: FilterState): void {
    this.#current?.holdIn(state);
  }
}

/** The verifications of a paused request, because the caches may drop them before it resumes. */
class HeldVerifications {
  readonly verifications: readonly Verification[];

  constructor({ verifications }: Authenticator) {
    this.verifications = verifications;
  }
}

const heldIn = (state: FilterState): readonly Verification[] | undefined =>
  state.pause && state.findAll(HeldVerifications).at(-1)?.verifications;

/** The headers that only a verified token may fill. */
export const claimHeadersOf = (rules: readonly ClaimOutput[]): string[] =>
  rules.flatMap(({ payloadHeader = [], claimHeaders = [] }) => [
    ...[payloadHeader].flat(),
    ...claimHeaders.map(({ header }) => header),
  ]);

/** Applies one set of JWT rules. */
export class JwtAuthenticator {
  readonly #authenticator: Authenticator;
  /** Authenticator for this workload's outbound requests. */
  #reader: Authenticator | undefined;
  readonly #verifier: JwtVerifier;
  /** Headers that only the agent may write. */
  readonly #own: readonly Uint8Array[];
  /**
   * Names of token headers. Look-alike spellings are dropped, because an app may treat them as the
   * same header.
   */
  readonly #tokenHeaders: readonly (readonly [folded: Uint8Array, name: string])[];
  /** Authenticators by set of applicable rules, used if some rules apply only to some requests. */
  readonly #byRuleSet = new Map<string, JwtAuthenticator>();
  readonly #isForAll: boolean;

  constructor(rules: readonly TokenRule[], verifier: JwtVerifier) {
    this.#verifier = verifier;
    this.#isForAll = rules.every(({ ports }) => ports === undefined);
    this.#authenticator = new Authenticator(rules, verifier);
    const own = claimHeadersOf(rules);
    for (const name of own) forbidTrailer(name);
    for (const { from } of rules)
      for (const location of from) if (location.is === "param") hideParam(location.name);
    this.#own = [...new Set(own)].map(foldedName);
    const headers = rules.flatMap(({ from }) =>
      from.flatMap((location) => (location.is === "header" ? location.name : [])),
    );
    this.#tokenHeaders = [...new Set(headers)]
      .filter((name) => /[^a-z0-9]/.test(name))
      .map((name) => [foldedName(name), name]);
  }

  /**
   * Returns the authenticator for the rules that apply to this port and authority, or undefined if
   * none does.
   */
  for(reached: ReachedPort, authority: string): JwtAuthenticator | undefined {
    if (this.#isForAll) return this;
    const { rules } = this.#authenticator;
    const applicable = rules.filter((rule) => isInScope(rule, reached, authority));
    if (applicable.length === 0) return undefined;
    const key = applicable.map((rule) => rules.indexOf(rule)).join();
    const found =
      this.#byRuleSet.get(key) ??
      new JwtAuthenticator(
        applicable.map((rule) => ({ ...rule, ports: undefined })),
        this.#verifier,
      );
    this.#byRuleSet.set(key, found);
    return found;
  }

  /**
   * Returns undefined if the request may proceed, after setting its user in `view`. A rejection has
   * no decision id yet.
   */
  admit(
    view: HeadView,
    wallMs: number,
    state: FilterState,
    caller: string,
  ): RefusedToken | LocalReply | Pause | undefined {
    const { head } = view;
    this.sanitize(head);
    if (isPreflight(head)) return void this.#authenticator.skip();
    const found = this.#authenticator.check(head, wallMs, heldIn(state), caller);
    if (found === undefined) return undefined;
    if (found.is === "too_many") return localReply(FAILURES.too_many_paused);
    if (found.is !== "verified") return found;
    view.token = found;
    let fits = appendFields(head, found.output);
    for (const output of this.#authenticator.otherOutputs) fits &&= appendFields(head, output);
    return fits ? undefined : localReply(FAILURES.head_too_long);
  }

  /** Call if the request of the last admit() pauses, for any reason. */
  holdIn(state: FilterState): void {
    state.add(new HeldVerifications(this.#authenticator));
  }

  /** Drops the headers that only a verified token may fill, and look-alikes of token headers. */
  sanitize(head: RequestHead): void {
    for (const name of this.#own) dropLookAlikes(head, name);
    for (const [folded, name] of this.#tokenHeaders) dropLookAlikes(head, folded, name);
  }

  /**
   * Identifies the user for route matching, if there is a valid token. Nothing is rejected or
   * removed, because the destination host decides that.
   */
  recognize(view: HeadView, wallMs: number, state: FilterState): Pause | undefined {
    this.#reader ??= new Authenticator(
      this.#authenticator.rules.map((rule) => ({
        ...rule,
        isForwarded: true,
        isRequired: undefined,
      })),
      this.#verifier,
    );
    const found = this.#reader.check(view.head, wallMs, heldIn(state));
    if (found?.is === "verified") view.token = found;
    if (found?.is !== "paused") return undefined;
    state.add(new HeldVerifications(this.#reader));
    return found;
  }

  /** Removes tokens from the query, in place. Call it only once the request is admitted. */
  stripTokens(head: RequestHead): void {
    for (const { start, end } of this.#authenticator.paramsToCut(head)) {
      cutQuery(head, head.queryStart + start, head.queryStart + end);
      head.drop("x-envoy-original-path"); // an earlier hop's rewrite copied the query there
    }
  }
}

/** Builds the 401 or 403 reply of RFC 6750 3, in Envoy's format. */
function jwtRejection({ status, reason }: RefusedToken, { head }: HeadView): LocalReply {
  const url = `http://${head.authority}${head.path}`.slice(0, REALM_CHARS_MAX);
  const realm = url.replace(/[\\"]/g, encodeURIComponent);
  const error = reason === MISSING.reason ? "" : ', error="invalid_token"';
  return {
    ...localReply(FAILURES.unauthenticated, [
      ["www-authenticate", `Bearer realm="${realm}"${error}`],
    ]),
    status,
    details: `jwt_authn_access_denied{${reason.replaceAll(" ", "_")}}`,
    body: `${reason}\n`,
  };
}

/**
 * The JWT authenticators of one thread. Unchanged rules keep their authenticator across snapshots,
 * so verified tokens stay cached.
 */
class JwtAuthenticators {
  readonly #verifier: JwtVerifier;
  readonly #keys: JwksCache;
  readonly #byText = new Map<string, JwtAuthenticator>();
  #byRules = new WeakMap<readonly TokenRule[], JwtAuthenticator>();

  constructor(verifier: JwtVerifier, keys: JwksCache) {
    this.#verifier = verifier;
    this.#keys = keys;
  }

  of(rules: readonly TokenRule[] | undefined): JwtAuthenticator | undefined {
    return rules && this.#byRules.get(rules);
  }

  /** Applies all JWT rules of a new snapshot. */
  update(all: readonly (readonly TokenRule[])[]): void {
    if (all.length === 0 && this.#byText.size === 0) return;
    const texts = new Set<string>();
    for (const rules of all) {
      const text = JSON.stringify(rules);
      texts.add(text);
      const users = this.#byText.get(text) ?? new JwtAuthenticator(rules, this.#verifier);
      this.#byText.set(text, users);
      this.#byRules.set(rules, users);
    }
    for (const text of this.#byText.keys()) if (!texts.has(text)) this.#byText.delete(text);
    this.#keys.retain(all.flat().map(({ keys }) => keys));
  }

  onKeys(updates: readonly JwksUpdate[]): void {
    this.#keys.update(updates);
  }
}

export const jwtAuthenticators = perThread(({ deps: { tokens, clock, wheel, bug } }) => {
  const keys = new JwksCache((url) => tokens.requestKeys(url));
  const verifier = new JwtVerifier({
    keys,
    timers: wheel,
    digest: tokens.digest,
    verify: tokens.verify,
    onVerifying: () => tokens.onVerifying?.(),
    wallMs: () => clock.wallMs(),
    bug,
  });
  return new JwtAuthenticators(verifier, keys);
});
