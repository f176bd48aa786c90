// A user's session, as its encrypted cookie stores it, and the queries with which a data thread
// lets the main thread contact the provider (ADR 173).
import type { SessionRevocation } from "#agent/api/session/oidc.ts";
import type { Result } from "#agent/base/result.ts";
import type { OidcPolicy } from "./policy.ts";

/** All times are Unix milliseconds. */
export interface Session {
  readonly id: string;
  /** Grows with each refresh. */
  readonly generation: number;
  readonly loginMs: number;
  readonly refreshedMs: number;
  /** Absent: the provider did not state when its access token expires. */
  readonly tokenExpiryMs?: number | undefined;
  readonly refreshToken?: string | undefined;
  /** The payload is decoded, because JSON compresses better than its base64. */
  readonly idToken: readonly [header: string, payload: string, signature: string];
  /** JSON of the claims that UserInfo adds or changes. Null withdraws a claim of the ID token. */
  readonly userInfo: string;
  /** The names of the ID token's claims that UserInfo has also stated. */
  readonly repeatedClaims: readonly string[];
}

export const refreshDueMs = (
  session: Pick<Session, "refreshedMs" | "tokenExpiryMs">,
  policy: OidcPolicy,
): number =>
  Math.min(session.refreshedMs + policy.refreshIntervalMs, session.tokenExpiryMs ?? Infinity);

/** See agent/pki/oidc/cookie-cipher.ts. */
export interface CookieCipher {
  seal(key: string, context: string, secret: string, compressible?: string): string;
  open(key: string, context: string, sealed: string): readonly [string, string] | undefined;
}

/** The secrets of one authorization request. */
export interface PendingLogin {
  readonly state: string;
  readonly nonce: string;
  readonly verifier: string;
  readonly redirectUri: string;
  readonly returnUrl: string;
  readonly expiryMs: number;
}

/** Encrypts the cookies of one policy and host name. They are invalid for any other. */
export class CookieCodec {
  readonly #cipher: CookieCipher;
  readonly #key: string;
  readonly #context: string;

  constructor(cipher: CookieCipher, key: string, { policy, host }: Site) {
    this.#cipher = cipher;
    this.#key = key;
    this.#context = JSON.stringify([policy.name, policy.issuer, policy.clientId, host]);
  }

  sealSession({ idToken, userInfo, repeatedClaims, ...secrets }: Session): string {
    const claims = JSON.stringify({ idToken, userInfo, repeatedClaims });
    return this.#cipher.seal(this.#key, `session${this.#context}`, JSON.stringify(secrets), claims);
  }

  openSession(sealed: string): Session | undefined {
    const parts = this.#cipher.open(this.#key, `session${this.#context}`, sealed);
    return parts && { ...JSON.parse(parts[0]), ...JSON.parse(parts[1]) };
  }

  sealLogin(login: PendingLogin): string {
    return this.#cipher.seal(this.#key, `login${this.#context}`, JSON.stringify(login));
  }

  openLogin(sealed: string): PendingLogin | undefined {
    const parts = this.#cipher.open(this.#key, `login${this.#context}`, sealed);
    return parts && JSON.parse(parts[0]);
  }
}

export interface Site {
  readonly policy: OidcPolicy;
  /** Without a port, which cookies ignore too (RFC 6265 8.5). */
  readonly host: string;
}

export type OidcQuery =
  /** Returns the cookie key. */
  | { readonly is: "key"; readonly policy: OidcPolicy }
  /** Returns the URL with the parameters that all logins share. */
  | { readonly is: "authorization_url"; readonly policy: OidcPolicy }
  /** Returns the new session. `query` is that of the callback. */
  | (Site & { readonly is: "callback"; readonly login: PendingLogin; readonly query: string })
  /** Returns the session with which the request may proceed. */
  | (Site & { readonly is: "refresh"; readonly sealed: string })
  /** Returns the browser's next URL, or an empty text. */
  | (Site & { readonly is: "logout"; readonly sealed: string });

export type SessionRevocations = readonly SessionRevocation[];

/** After `rejected`, only a new login helps. */
export type OidcResult = Result<string, "rejected" | "unavailable"> & {
  /** Comes with a key, so that no thread opens cookies without it. */
  readonly revoked?: SessionRevocations;
};
