// OpenID Connect client, built on openid-client: the code flow with PKCE (OpenID Connect Core 3.1,
// RFC 7636) and the device flow (RFC 8628). Loaded at the first login. Each step refetches
// discovery and keys, so key rotation and withdrawal take effect at once. Methods reject if the
// provider fails or denies; reasonOf() formats the error.
import * as oidc from "openid-client";
import type { ProviderRequest } from "#agent/api/operator/oidc.ts";
import { parseExternalJson } from "#agent/base/format/external-json.ts";
import { checkedLoginUrl, discoverProvider } from "#agent/pki/oidc/discovery.ts";
import { claimAt, type OidcUser, userFromClaims } from "./oidc-user.ts";

const DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code";
const REASON_CHARS_MAX = 500;

/** The secrets of one code flow. */
export interface CodeChecks {
  readonly redirectUri: string;
  readonly state: string;
  readonly nonce: string;
  readonly verifier: string;
}
export interface VerifiedLogin {
  readonly user: OidcUser;
  /** Entra ID replaces a list of more than 200 groups with a reference. */
  readonly hasGroupsElsewhere: boolean;
}
type Tokens = oidc.TokenEndpointResponse & Pick<oidc.TokenEndpointResponseHelpers, "claims">;

export class ProviderClient {
  readonly #settings: ProviderRequest;
  readonly #config: oidc.Configuration;

  private constructor(settings: ProviderRequest, config: oidc.Configuration) {
    this.#settings = settings;
    this.#config = config;
  }

  static async discover(settings: ProviderRequest): Promise<ProviderClient> {
    return new ProviderClient(settings, await discoverProvider(settings));
  }

  async authorizationUrl({ redirectUri, state, nonce, verifier }: CodeChecks): Promise<string> {
    const url = oidc.buildAuthorizationUrl(this.#config, {
      redirect_uri: redirectUri,
      scope: this.#scope,
      state,
      nonce,
      code_challenge: await oidc.calculatePKCECodeChallenge(verifier),
      code_challenge_method: "S256",
    });
    return checkedLoginUrl(url.href);
  }

  /**
   * Exchanges the authorization code for tokens. `query` is the query string of the callback URL.
   */
  async redeem(checks: CodeChecks, query: string): Promise<VerifiedLogin> {
    const url = new URL(checks.redirectUri);
    url.search = query;
    const tokens = await oidc.authorizationCodeGrant(this.#config, url, {
      pkceCodeVerifier: checks.verifier,
      expectedState: checks.state,
      expectedNonce: checks.nonce,
    });
    return this.#verifiedLoginOf(tokens, true);
  }

  /** Starts the device flow. Undefined: the provider does not support it. */
  async startDevice() {
    if (this.#config.serverMetadata().device_authorization_endpoint === undefined) return undefined;
    const started = await oidc.initiateDeviceAuthorization(this.#config, { scope: this.#scope });
    return {
      deviceCode: started.device_code,
      userCode: started.user_code,
      url: checkedLoginUrl(started.verification_uri_complete ?? started.verification_uri),
      intervalSeconds: Math.ceil(started.interval ?? 5),
    };
  }

  /** Polls the token endpoint once. */
  async pollDevice(deviceCode: string): Promise<VerifiedLogin | "pending" | "slow_down"> {
    try {
      const parameters = { device_code: deviceCode };
      return await this.#verifiedLoginOf(
        await oidc.genericGrantRequest(this.#config, DEVICE_GRANT, parameters),
      );
    } catch (cause) {
      const code = cause instanceof oidc.ResponseBodyError ? cause.error : undefined;
      if (code === "authorization_pending") return "pending";
      if (code === "slow_down") return code;
      throw cause;
    }
  }

  get #scope(): string {
    return [...new Set(["openid", ...this.#settings.scopes])].join(" ");
  }

  /** True if no claim shows that a scope was granted. A provider does not report a removed scope. */
  #lacksScope(claims: Record<string, unknown>): boolean {
    const { scopes, groupsClaim } = this.#settings;
    const claimsOf = (scope: string): readonly string[] => {
      if (scope === "email") return ["email"];
      return scope === "profile" ? [groupsClaim, "name", "preferred_username"] : [groupsClaim];
    };
    return scopes.some(
      (scope) =>
        scope !== "openid" && claimsOf(scope).every((one) => claimAt(claims, one) === undefined),
    );
  }

  /**
   * Some providers omit groups and email from the ID token, so UserInfo is queried too. If that
   * fails, the user has fewer subjects. `isEditable`: the user could remove scopes from the request.
   */
  async #verifiedLoginOf(tokens: Tokens, isEditable = false): Promise<VerifiedLogin> {
    const verified = tokens.claims();
    if (verified === undefined) throw new Error("the provider sent no ID token");
    // A null claim must not hide the value from UserInfo.
    const claims = parseExternalJson(JSON.stringify(verified)) as oidc.IDToken;
    const { groupsClaim } = this.#settings;
    const isWhole = claimAt(claims, groupsClaim) !== undefined && "email_verified" in claims;
    const info = isWhole
      ? undefined
      : await oidc
          .fetchUserInfo(this.#config, tokens.access_token, claims.sub)
          .catch(() => undefined);
    // `email` and `email_verified` must come from the same response.
    const { email, email_verified } = info?.email_verified === undefined ? claims : info;
    const all = { ...info, ...claims, email, email_verified };
    const hasFailed = !isWhole && !info && "userinfo_endpoint" in this.#config.serverMetadata();
    const isPartial = (hasFailed || isEditable) && this.#lacksScope(all);
    return {
      user: { ...userFromClaims(all, groupsClaim), ...(isPartial && { isPartial }) },
      hasGroupsElsewhere: claimAt(claims, "_claim_names.groups") !== undefined,
    };
  }
}

/**
 * Formats the provider's error, or else the library's error with its causes. The text never
 * contains a token.
 */
export function reasonOf(cause: unknown): string {
  const parts: string[] = [];
  if (cause instanceof oidc.ResponseBodyError || cause instanceof oidc.AuthorizationResponseError)
    parts.push(cause.error, cause.error_description ?? "");
  else if (cause instanceof oidc.WWWAuthenticateChallengeError)
    parts.push("the provider rejected the client id or the client secret");
  else
    for (let at = cause; at instanceof Error && parts.length < 3; at = at.cause)
      parts.push(at.message);
  return parts.filter(Boolean).join(": ").slice(0, REASON_CHARS_MAX);
}
