// Caches the claims and headers of decrypted sessions. Invalid cookies never enter.
import { bytesOf } from "#agent/base/bytes.ts";
import { mayHaveInexactNumber, parseClaims } from "#agent/policy/end-user.ts";
import { buildContent, type TokenContent } from "#agent/policy/jwt/token-content.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import { refreshDueMs, type Session } from "#agent/policy/oidc/session.ts";

/** Estimated memory, for each thread. A typical session counts 2 KB. */
const BYTES_MAX = 16 * 1024 * 1024;
const ENTRY_BYTES = 1_024;
const CLEAR_INTERVAL_MS = 60_000;

/** Times are Unix milliseconds. */
export interface OpenedSession extends TokenContent {
  readonly id: string;
  readonly hasUnverifiedEmail: boolean;
  readonly refreshDueMs: number;
  readonly expiryMs: number;
}

/** It fills once in each interval, because eviction never hits if more users than entries take turns. */
export class SessionCache {
  readonly #byDigest = new Map<string, OpenedSession>();
  #bytes = 0;
  #clearAtMs = 0;

  get(digest: string): OpenedSession | undefined {
    return this.#byDigest.get(digest);
  }

  add(digest: string, session: Session, policy: OidcPolicy, nowMs: number): OpenedSession {
    const [, tokenJson] = session.idToken;
    const parse = mayHaveInexactNumber(tokenJson) ? parseClaims : JSON.parse;
    const claims = { ...parse(tokenJson), ...JSON.parse(session.userInfo) };
    for (const name in claims) if (claims[name] === null) delete claims[name];
    const json = JSON.stringify(claims);
    const payload =
      policy.payloadHeader === undefined
        ? ""
        : bytesOf(json).toBase64({ alphabet: "base64url", omitPadding: true });
    const opened = {
      ...buildContent({ claims, json, payload }, policy),
      id: session.id,
      // Cognito sends a string, and Entra ID sends no such claim.
      hasUnverifiedEmail:
        "email" in claims && ![undefined, true, "true"].includes(claims.email_verified),
      refreshDueMs: refreshDueMs(session, policy),
      expiryMs: session.loginMs + policy.lifetimeMs,
    };
    if (nowMs >= this.#clearAtMs) {
      this.#byDigest.clear();
      this.#bytes = 0;
      this.#clearAtMs = nowMs + CLEAR_INTERVAL_MS;
    }
    this.#bytes += ENTRY_BYTES + 2 * json.length + opened.output.length;
    if (this.#bytes <= BYTES_MAX) this.#byDigest.set(digest, opened);
    return opened;
  }
}
