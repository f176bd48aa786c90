// The data that config servers and agents exchange for an OIDCAuthentication (ADR 173).

export const OIDC_PATHS = { callback: "/oauth2/callback", logout: "/oauth2/logout" } as const;

/** The content of HostCredential's `oidc`. */
export interface OidcCredential {
  readonly clientSecret: string;
  /** PEM CA certificates of the provider. Absent: those of the host. */
  readonly authorities?: string | undefined;
  /** By `NAMESPACE/NAME`, for the policies that the host serves. */
  readonly cookieKeys: { readonly [policy: string]: string };
}

/** Eight cookies. They leave half of a request's head to the app. */
export const SEALED_SESSION_CHARS_MAX = 32_000;

/**
 * After this time, a forwarding server grants a lock itself, and two hosts may spend one refresh token.
 * It outlasts the wait for a lock (0.5 s) and two lost SYNs (3 s, RFC 6298).
 */
export const SESSION_FORWARD_TIMEOUT_MS = 4_000;

/** POST /v1/oidc-sessions. With `sealed`, it stores a session. Without, it requests the lock for a refresh. */
export interface SessionUpdate {
  readonly policy: string;
  readonly id: string;
  /** Grows with each refresh. */
  readonly generation: number;
  readonly sealed?: string | undefined;
}

export type SessionUpdateReply =
  /** The session is stored, or the host has the lock. */
  | { readonly is: "ok" }
  | { readonly is: "locked" }
  | { readonly is: "outdated"; readonly sealed: string };
