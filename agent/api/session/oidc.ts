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

/**
 * Revokes the session with this id, which began at `loginMs`. With only the user's part of an id, it
 * revokes that user's sessions that began until then. With an empty id, those of all users.
 */
export type SessionRevocation = readonly [id: string, loginMs: number];

/** In one request or response, for all policies together. */
export const REVOCATIONS_PER_MESSAGE = 4_000;
export const REVOCATION_SYNC_MS = 1_000;

/** One policy's part of POST /v1/oidc-revocations, in both directions. */
export interface RevocationDelta {
  readonly policy: string;
  /** Identifies the server's list, which is empty after a restart. */
  readonly epoch: string;
  /** The host's position in that list. */
  readonly serial: number;
  readonly added: readonly SessionRevocation[];
}

export interface RevocationReply {
  readonly deltas: readonly RevocationDelta[];
  /** Until the host's next request. */
  readonly pauseMs: number;
}
