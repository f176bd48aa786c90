// Login of operators by OpenID Connect, between CLI or page and the config server. The server is the provider's only client.
import type { RevokedGroupTokens } from "./operator-api.ts";
import type { Role } from "./roles.ts";

/** Below the server's URL; to be registered at the provider. */
export const CALLBACK_PATH = "/dashboard/oidc/callback";
/** `state` of a login that the CLI began: the page then shows the answer for pasting. */
export const CLI_STATE_PREFIX = "cli.";

export interface ProviderSettings {
  /** Exactly as the provider writes it in `iss`. */
  readonly issuer: string;
  readonly clientId: string;
  /** Origins at which browsers reach the config servers. The CLI's logins return to the first. */
  readonly urls: readonly string[];
  /** Beside `openid`. */
  readonly scopes: readonly string[];
  /** A claim's name, or a path with dots. */
  readonly groupsClaim: string;
  readonly sessionSeconds: number;
  readonly hasDeviceFlow: boolean;
}

/** PUT /v1/oidc. The server reads the provider's discovery document first. Bindings stay. */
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

/** POST /v1/oidc/start, without a token. */
export interface StartRequest {
  /** Do not use the provider's device flow. */
  readonly isPasted: boolean;
}
export interface StartResponse {
  /** The login's state, sealed: any server of the mesh can finish it. */
  readonly handle: string;
  /** To be opened in a browser. */
  readonly url: string;
  /** RFC 8628. Absent: the person pastes the URL at which the browser ends. */
  readonly device?: { readonly userCode: string; readonly intervalSeconds: number };
}

/** POST /v1/oidc/finish, without a token. */
export interface FinishRequest {
  readonly handle: string;
  /** The URL at which the browser ended. Absent in the device flow. */
  readonly answer?: string | undefined;
}
export type FinishResponse =
  | { readonly is: "pending" | "slow_down" }
  | {
      readonly is: "done";
      /** Shown once: only its hash is kept. */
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
  /** Operators whom the person made. Their tokens stay valid. */
  readonly made: readonly string[];
}
