// One policy's client at its OpenID provider, built on openid-client: the code flow with PKCE (OpenID
// Connect Core 3.1), refreshes (12) and RP-Initiated Logout 1.0. Methods reject if the provider fails
// or denies, and classifyFailure() reads the error.
import * as oidc from "openid-client";
import type { OidcCredential } from "#agent/api/session/oidc.ts";
import type { Clock } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { isClientRejected } from "#agent/pki/oidc/client-secret.ts";
import { checkedLoginUrl, discoverProvider } from "#agent/pki/oidc/discovery.ts";
import { ProviderUnavailable } from "#agent/pki/oidc/provider-fetch.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import type { PendingLogin, Session } from "#agent/policy/oidc/session.ts";

const DISCOVERY_INTERVAL_MS = 300_000;
const DISCOVERY_RETRY_MS = 2_000;
/** Servers commonly limit a request line to 8 KB. */
const HINT_CHARS_MAX = 6_000;
/** Only the signed ID token may state these. */
const ID_TOKEN_CLAIMS = ["iss", "sub", "aud", "azp", "exp", "iat", "auth_time", "acr", "amr"];

export type Tokens = oidc.TokenEndpointResponse;

export class Provider {
  readonly #policy: OidcPolicy;
  readonly #credential: OidcCredential;
  readonly #clock: Clock;
  #config: oidc.Configuration | undefined;
  #discovery: Promise<oidc.Configuration> | undefined;
  #nextDiscoveryMs = 0;

  constructor(policy: OidcPolicy, credential: OidcCredential, clock: Clock) {
    this.#policy = policy;
    this.#credential = credential;
    this.#clock = clock;
  }

  /** Waits only for the first discovery document. The last one stays in use during an outage. */
  async #configuration(): Promise<oidc.Configuration> {
    if (this.#discovery === undefined || this.#clock.nowMs() >= this.#nextDiscoveryMs) {
      const { clientSecret, authorities: caPem } = this.#credential;
      this.#nextDiscoveryMs = this.#clock.nowMs() + DISCOVERY_INTERVAL_MS;
      this.#discovery = discoverProvider({ ...this.#policy, clientSecret, caPem });
      this.#discovery.then(
        (config) => (this.#config = config),
        () => (this.#nextDiscoveryMs = this.#clock.nowMs() + DISCOVERY_RETRY_MS),
      );
    }
    return this.#config ?? (await this.#discovery);
  }

  async authorizationUrl(): Promise<string> {
    const parameters = { ...this.#policy.parameters, code_challenge_method: "S256" };
    return checkedLoginUrl(
      oidc.buildAuthorizationUrl(await this.#configuration(), parameters).href,
    );
  }

  /** Validates the callback's query, and exchanges its code for tokens. */
  async redeem(login: PendingLogin, query: string): Promise<Tokens> {
    const url = new URL(login.redirectUri);
    url.search = query;
    return oidc.authorizationCodeGrant(await this.#configuration(), url, {
      pkceCodeVerifier: login.verifier,
      expectedState: login.state,
      expectedNonce: login.nonce,
    });
  }

  async refresh(refreshToken: string): Promise<Tokens> {
    return oidc.refreshTokenGrant(await this.#configuration(), refreshToken);
  }

  /** A failure of UserInfo is not ignored, because a DENY policy may depend on its claims. */
  async readClaims(
    tokens: Tokens,
    before?: Session,
  ): Promise<Pick<Session, "idToken" | "userInfo" | "repeatedClaims">> {
    const idToken =
      tokens.id_token === undefined ? before?.idToken : decodeIdToken(tokens.id_token);
    if (idToken === undefined) throw new Error("the provider sent no ID token");
    const claims: oidc.IDToken = JSON.parse(idToken[1]);
    if (before !== undefined && JSON.parse(before.idToken[1]).sub !== claims.sub)
      throw new Error("the refreshed ID token names another user");
    const config = await this.#configuration();
    if (!this.#policy.readsUserInfo || config.serverMetadata().userinfo_endpoint === undefined)
      return { idToken, userInfo: "{}", repeatedClaims: [] };
    const info = await oidc.fetchUserInfo(config, tokens.access_token, claims.sub);
    // The token's `email_verified` says nothing about another address.
    const hasOtherEmail =
      "email_verified" in claims && (info.email ?? claims["email"]) !== claims["email"];
    // A refresh need not renew the ID token, and providers omit an empty list of groups.
    const repeatedBefore = (tokens.id_token === undefined && before?.repeatedClaims) || [];
    const repeatedClaims = Object.keys(claims).filter(
      (name) => name in info || repeatedBefore.includes(name),
    );
    const added = Object.entries({
      ...Object.fromEntries(repeatedClaims.map((name) => [name, null])),
      ...(hasOtherEmail && { email_verified: false }),
      ...info,
    }).filter(
      ([name, value]) => !ID_TOKEN_CLAIMS.includes(name) && !isSameJson(value, claims[name]),
    );
    return { idToken, userInfo: JSON.stringify(Object.fromEntries(added)), repeatedClaims };
  }

  /** RFC 7009. Does nothing if the provider lacks the endpoint. */
  async revoke({ refreshToken }: Session): Promise<void> {
    const config = await this.#configuration();
    if (refreshToken !== undefined && config.serverMetadata().revocation_endpoint !== undefined)
      await oidc.tokenRevocation(config, refreshToken, { token_type_hint: "refresh_token" });
  }

  /** Empty if there is no page to redirect to. */
  async logoutUrl(session: Session | undefined): Promise<string> {
    const config = await this.#configuration();
    const { postLogoutUrl = "" } = this.#policy;
    if (config.serverMetadata().end_session_endpoint === undefined) return postLogoutUrl;
    const hint = session && encodeIdToken(session.idToken);
    const url = oidc.buildEndSessionUrl(config, {
      ...(hint !== undefined && hint.length <= HINT_CHARS_MAX && { id_token_hint: hint }),
      ...(postLogoutUrl !== "" && { post_logout_redirect_uri: postLogoutUrl }),
    });
    return checkedLoginUrl(url.href);
  }
}

/** Throws for invalid bytes, whose replacement would give two users one name. */
const UTF8 = new TextDecoder("utf-8", { fatal: true });

function decodeIdToken(token: string): Session["idToken"] {
  const [header = "", payload = "", signature = ""] = token.split(".");
  return [header, UTF8.decode(Buffer.from(payload, "base64url")), signature];
}

const encodeIdToken = ([header, payload, signature]: Session["idToken"]): string =>
  `${header}.${Buffer.from(payload).toString("base64url")}.${signature}`;

export interface ProviderFailure {
  /** A browser can cause only `rejected`. */
  readonly is: "rejected" | "unavailable";
  /** Omits the provider's description, which may quote a token. */
  readonly reason: string;
}

const UNAVAILABLE_ERRORS = ["temporarily_unavailable", "server_error"];
/** Such as a maintenance page, or a signing key that is newer than the cached key set. */
const UNAVAILABLE_CODES = [
  "OAUTH_RESPONSE_IS_NOT_CONFORM",
  "OAUTH_RESPONSE_IS_NOT_JSON",
  "OAUTH_KEY_SELECTION_FAILED",
];

export function classifyFailure(error: unknown): ProviderFailure {
  if (error instanceof oidc.AuthorizationResponseError)
    return { is: "rejected", reason: errorCode(error.error) };
  if (error instanceof oidc.ResponseBodyError) {
    const isUnavailable =
      error.status === 429 ||
      isClientRejected(error.status, error.error) ||
      UNAVAILABLE_ERRORS.includes(error.error);
    return { is: isUnavailable ? "unavailable" : "rejected", reason: errorCode(error.error) };
  }
  if (error instanceof oidc.WWWAuthenticateChallengeError)
    return error.cause[0]?.scheme === "basic"
      ? { is: "unavailable", reason: "invalid_client" }
      : {
          is: "rejected",
          reason: "UserInfo rejected the access token: if it always does, set `userInfo: false`",
        };
  const isWrapped = error instanceof oidc.ClientError;
  const cause = isWrapped && error.cause instanceof Error ? error.cause : error;
  const isUnavailable =
    cause instanceof ProviderUnavailable ||
    (isWrapped && UNAVAILABLE_CODES.includes(error.code ?? ""));
  return { is: isUnavailable ? "unavailable" : "rejected", reason: messageOf(cause) };
}

const errorCode = (text: string): string =>
  /^[a-z_]{1,40}$/.test(text) ? text : "an unknown error";
