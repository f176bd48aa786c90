// API types for operator login with OpenID Connect, between the CLI or dashboard and the config
// server. The server is the provider's only client.
import type { RevokedGroupTokens } from "./operator-api.ts";
import type { Role } from "./roles.ts";

/** Relative to the server's URL. It must be registered with the provider. */
export const CALLBACK_PATH = "/dashboard/oidc/callback";
/**
 * Prefix of `state` in a login started by the CLI. The dashboard then displays the result for the
 * user to paste.
 */
export const CLI_STATE_PREFIX = "cli.";

export interface ProviderSettings {
  /** Exactly as the provider writes it in `iss`. */
  readonly issuer: string;
  readonly clientId: string;
  /** Origins at which browsers reach the config servers. The CLI's logins return to the first. */
  readonly urls: readonly string[];
  /** Scopes in addition to `openid`. */
  readonly scopes: readonly string[];
  /** A claim's name, or a path with dots. */
  readonly groupsClaim: string;
  readonly sessionSeconds: number;
  readonly hasDeviceFlow: boolean;
}

/**
 * PUT /v1/oidc. The server first fetches the provider's discovery document. Existing bindings are
 * kept.
 */
export interface ProviderRequest extends ProviderSettings {
  /** Absent: a public client. */
  readonly clientSecret?: string | undefined;
  /** CAs of the provider's certificate. Absent: those that the server's machine trusts. */
  readonly caPem?: string | undefined;
}

export interface Binding {
  /** `group:NAME`, `email:ADDRESS` (verified addresses only) or `sub:ID`. Compared exactly; addresses in lower case. */
  readonly subject: string;
  readonly roles: readonly Role[];
}
export const isSubject = (text: string): boolean =>
  /^(?:group|email|sub):\P{C}{1,256}$/u.test(text);
export const SUBJECT_FORMS = "must be group:NAME, email:ADDRESS or sub:ID";

/** GET /v1/oidc; 404 `no_provider`. PUT /v1/oidc/bindings takes a Binding; without roles it removes the subject. */
export interface ProviderView extends ProviderSettings {
  readonly hasClientSecret: boolean;
  readonly hasCa: boolean;
  readonly bindings: readonly Binding[];
}

export interface StartResponse {
  /** The encrypted login state. Any server of the mesh can finish the login with it. */
  readonly handle: string;
  /** To be opened in a browser. */
  readonly url: string;
  /** Device flow (RFC 8628). Absent: the user pastes the browser's final URL. */
  readonly device?: { readonly userCode: string; readonly intervalSeconds: number };
}

/** POST /v1/oidc/finish, without a token. */
export interface FinishRequest {
  readonly handle: string;
  /** The browser's final URL. Absent in the device flow. */
  readonly redirectUrl?: string | undefined;
}
export type FinishResponse =
  | { readonly is: "pending" | "slow_down" }
  | {
      readonly is: "done";
      /** Returned once. Only its hash is stored. */
      readonly token: string;
      readonly operator: string;
      readonly roles: readonly Role[];
      readonly expiresAtMs: number;
    };

/** GET /v1/oidc/sessions */
export interface SessionsResponse {
  readonly sessions: readonly {
    readonly operator: string;
    readonly roles: readonly Role[];
    readonly isPage: boolean;
    readonly createdAtMs: number;
    readonly expiresAtMs: number;
  }[];
}

/** DELETE /v1/oidc/sessions/:operator */
export interface EndSessionsResponse extends RevokedGroupTokens {
  readonly ended: number;
  /** Operators that this user created. Their tokens stay valid. */
  readonly made: readonly string[];
}
