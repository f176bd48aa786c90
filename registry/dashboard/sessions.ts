// Dashboard sessions of operators, in a bounded in-memory table. The browser has a random secret in
// an HttpOnly cookie, and the table has its hash. A session ends on expiry, with the operator's
// token, or when the server stops. OpenID Connect sessions live in the store instead
// (registry/auth/session-store.ts), so all servers share them.

import { createHash } from "node:crypto";
import { mayRead, type Role } from "#agent/api/operator/roles.ts";
import type { Clock } from "#agent/base/clock.ts";
import { isExpired } from "#registry/auth/operator-token.ts";
import type { SessionStore } from "#registry/auth/session-store.ts";
import { hashOfSecret, makeSecret } from "#registry/ca/secrets.ts";
import { setQueryOwner } from "#registry/peers/request-context.ts";
import type { OperatorRecord, Store } from "#registry/store/store.ts";

export const SESSION_LIFETIME_MS = 12 * 3_600_000;
/** Idle timeout. A request or an open dashboard resets it. */
export const SESSION_IDLE_MS = 3_600_000;
/** A further login evicts the least recently used session. */
export const SESSIONS_MAX = 256;

export interface OperatorSession {
  readonly operator: string;
  /**
   * CSRF token, which other sites cannot read. Required on requests that open or change something.
   */
  readonly csrf: string;
  readonly expiresAtMs: number;
}

interface FoundSession extends OperatorSession {
  /** The operator's current roles. */
  readonly roles: readonly Role[];
}

interface SessionEntry extends OperatorSession {
  readonly secretSha256: string;
  usedAtMs: number;
}

interface SessionsDeps {
  readonly store: Store;
  readonly userSessions: SessionStore;
  readonly clock: Clock;
}

export const csrfOf = (secret: string): string =>
  createHash("sha256").update(`csrf ${secret}`).digest("base64url");

export class OperatorSessions {
  readonly #deps: SessionsDeps;
  /** By the hash of the cookie's secret, least recently used first. */
  readonly #sessions = new Map<string, SessionEntry>();

  constructor(deps: SessionsDeps) {
    this.#deps = deps;
  }

  /** Creates a session and returns it with the cookie's secret. */
  open(operator: OperatorRecord): { readonly secret: string; readonly session: OperatorSession } {
    const nowMs = this.#deps.clock.nowMs();
    for (const [hash, entry] of this.#sessions) {
      if (this.#sessions.size < SESSIONS_MAX && this.#isAlive(entry, nowMs)) break;
      this.#sessions.delete(hash);
    }
    const secret = makeSecret();
    const session: SessionEntry = {
      operator: operator.name,
      csrf: csrfOf(secret),
      expiresAtMs: this.#deps.clock.wallMs() + SESSION_LIFETIME_MS,
      secretSha256: operator.secretSha256,
      usedAtMs: nowMs,
    };
    this.#sessions.set(hashOfSecret(secret), session);
    return { secret, session };
  }

  /**
   * Looks up a session and resets its idle timeout. Undefined: it is unknown or expired, or its
   * operator's token is no longer valid.
   */
  async find(secret: string | undefined): Promise<FoundSession | undefined> {
    const session = secret === undefined ? undefined : await this.#find(secret);
    if (session === undefined || !mayRead(session.roles)) return undefined;
    setQueryOwner(session.operator);
    return session;
  }

  async #find(secret: string): Promise<FoundSession | undefined> {
    const hash = hashOfSecret(secret);
    const entry = this.#sessions.get(hash);
    if (entry === undefined) return this.#findOidcSession(secret);
    const nowMs = this.#deps.clock.nowMs();
    const operators = await this.#deps.store.operators();
    const operator = operators.find(
      (one) =>
        one.secretSha256 === entry.secretSha256 && !isExpired(one, this.#deps.clock.wallMs()),
    );
    if (!this.#sessions.delete(hash)) return undefined; // logged out meanwhile
    if (operator === undefined || !this.#isAlive(entry, nowMs)) return undefined;
    entry.usedAtMs = nowMs;
    this.#sessions.set(hash, entry);
    return { ...entry, roles: operator.roles };
  }

  /** Ends a session. Rejects if it is in the store and the store is unavailable. */
  async close(secret: string | undefined): Promise<void> {
    if (secret !== undefined && !this.#sessions.delete(hashOfSecret(secret)))
      await this.#deps.userSessions.end(secret);
  }

  async #findOidcSession(secret: string): Promise<FoundSession | undefined> {
    const found = await this.#deps.userSessions.find(secret, true);
    if (!found.ok) return undefined;
    return {
      operator: found.value.name,
      roles: found.value.roles,
      csrf: csrfOf(secret),
      expiresAtMs: found.value.expiresAtMs,
    };
  }

  #isAlive({ usedAtMs, expiresAtMs }: SessionEntry, nowMs: number): boolean {
    return nowMs - usedAtMs < SESSION_IDLE_MS && this.#deps.clock.wallMs() < expiresAtMs;
  }
}
