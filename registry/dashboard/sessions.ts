// Who is logged in to the page: in memory, bounded. The browser holds a random secret in a cookie that scripts cannot read; here is
// its hash. A session ends with its time, with the operator's token, and with the server. People who log in by OpenID Connect have
// their session in the store instead (registry/auth/session-store.ts), so every server of the mesh knows it.
import { createHash } from "node:crypto";
import type { Role } from "../../agent/api/operator/roles.ts";
import type { Clock } from "../../agent/base/clock.ts";
import { isExpired, rolesOf, tokenHashOf } from "../auth/operator-token.ts";
import type { SessionStore } from "../auth/session-store.ts";
import { hashOfSecret, makeSecret } from "../ca/secrets.ts";
import type { OperatorRecord, Store } from "../store/store.ts";

export const SESSION_LIFETIME_MS = 12 * 3_600_000;
/** Without a request or an open page. */
export const SESSION_IDLE_MS = 3_600_000;
/** One more ends the one that was silent for longest. */
export const SESSIONS_MAX = 256;

export interface OperatorSession {
  readonly operator: string;
  /** What a page of ours knows and a page of others does not: asked for where something is opened or changed. */
  readonly csrf: string;
  readonly expiresAtMs: number;
}

interface FoundSession extends OperatorSession {
  /** As they are now. */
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
  /** By the hash of the cookie's secret; the one that was silent for longest comes first. */
  readonly #sessions = new Map<string, SessionEntry>();

  constructor(deps: SessionsDeps) {
    this.#deps = deps;
  }

  /** Returns the cookie's secret. */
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
      secretSha256: tokenHashOf(operator),
      usedAtMs: nowMs,
    };
    this.#sessions.set(hashOfSecret(secret), session);
    return { secret, session };
  }

  /** Undefined: there is none, it is over, or its operator's token is not valid any more. Finding it keeps it from idling. */
  async find(secret: string | undefined): Promise<FoundSession | undefined> {
    if (secret === undefined) return undefined;
    const hash = hashOfSecret(secret);
    const entry = this.#sessions.get(hash);
    if (entry === undefined) return this.#findOidcSession(secret);
    const nowMs = this.#deps.clock.nowMs();
    const operators = await this.#deps.store.operators();
    const operator = operators.find(
      (one) =>
        tokenHashOf(one) === entry.secretSha256 && !isExpired(one, this.#deps.clock.wallMs()),
    );
    if (!this.#sessions.delete(hash)) return undefined; // logged out meanwhile
    if (operator === undefined || !this.#isAlive(entry, nowMs)) return undefined;
    entry.usedAtMs = nowMs;
    this.#sessions.set(hash, entry);
    return { ...entry, roles: rolesOf(operator) };
  }

  /** Rejects if the session is in the store, and the store is away. */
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
