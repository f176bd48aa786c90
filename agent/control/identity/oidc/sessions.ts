// Creates, refreshes and ends the sessions of this host's users. A provider may accept each refresh
// token only once (RFC 9700 4.14.2). A refresh therefore runs under a lock, and starts from the newest
// generation that the cookie, this host or the config server has (ADR 173).
import { SEALED_SESSION_CHARS_MAX } from "#agent/api/session/oidc.ts";
import { within } from "#agent/base/clock.ts";
import { err, ok } from "#agent/base/result.ts";
import { cookieCipher } from "#agent/pki/oidc/cookie-cipher.ts";
import { TextCache } from "#agent/pki/oidc/text-cache.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import { USER_CHARS } from "#agent/policy/oidc/revoked-sessions.ts";
import {
  type CookieCodec,
  type OidcResult,
  type PendingLogin,
  refreshDueMs,
  type Session,
} from "#agent/policy/oidc/session.ts";
import { classifyFailure, type Provider, type ProviderFailure, type Tokens } from "./provider.ts";
import type { Revocations } from "./revocations.ts";
import { SharedSessions, type SharedSessionsDeps } from "./shared-sessions.ts";

const CACHE_CHARS_MAX = 32 * 1024 * 1024;
const REFRESHES_MAX = 512;
/** Within the grace period, a request waits this long. The refresh continues without it. */
const WAIT_MS = 3_000;
const RETRY_MS = 5_000;
/** Each waits half a second for another host. */
const LOCK_ATTEMPTS_MAX = 20;

/** One policy at one host name. */
export interface SiteClient {
  readonly policy: OidcPolicy;
  readonly provider: Provider;
  readonly codec: CookieCodec;
  /** Without a failure, reports that the provider has issued tokens. */
  report(failure?: ProviderFailure): void;
}

interface SealedSession {
  readonly text: string;
  readonly session: Session;
}

interface SessionsDeps extends SharedSessionsDeps {
  readonly revocations: Revocations;
}

export class Sessions {
  readonly #deps: SessionsDeps;
  readonly #shared: SharedSessions;
  /** By keyOf(). `retryAtMs` is set if the last refresh failed. */
  readonly #newest = new TextCache<{ text: string; retryAtMs?: number }>(CACHE_CHARS_MAX);
  readonly #running = new Map<string, Promise<void>>();

  constructor(deps: SessionsDeps) {
    this.#deps = deps;
    this.#shared = new SharedSessions(deps);
  }

  /** Returns the sealed session. Rejects as the provider's methods do. */
  async create(site: SiteClient, login: PendingLogin, query: string): Promise<string> {
    const tokens = await site.provider.redeem(login, query);
    const claims = await site.provider.readClaims(tokens);
    site.report();
    const user = cookieCipher.sha256(`${site.policy.name} ${JSON.parse(claims.idToken[1]).sub}`);
    return seal(site, {
      id: user.slice(0, USER_CHARS) + cookieCipher.random(16),
      generation: 0,
      loginMs: this.#deps.clock.wallMs(),
      refreshToken: tokens.refresh_token,
      ...this.#validity(tokens),
      ...claims,
    }).text;
  }

  async refresh(site: SiteClient, text: string): Promise<OidcResult> {
    const { clock, timers } = this.#deps;
    const sent = open(site, text);
    if (sent === undefined) return err("rejected");
    const key = keyOf(site, sent);
    const isUsable = ({ session }: SealedSession): boolean =>
      clock.wallMs() < refreshDueMs(session, site.policy) + site.policy.graceMs;
    const before = this.#newestOf(site, sent);
    const retryAtMs = this.#newest.get(key)?.retryAtMs;
    if (this.#isDue(site, before) && clock.nowMs() >= (retryAtMs ?? 0)) {
      if (!this.#running.has(key) && this.#running.size < REFRESHES_MAX)
        this.#running.set(
          key,
          this.#refreshLocked(site, before).finally(() => this.#running.delete(key)),
        );
      const running = this.#running.get(key);
      if (running !== undefined && !isUsable(before)) await running;
      else if (running !== undefined && retryAtMs === undefined)
        await within(timers, WAIT_MS, running);
    }
    const after = this.#newestOf(site, sent);
    if (this.#deps.revocations.has(site.policy, after.session)) return err("rejected");
    return isUsable(after) ? ok(after.text) : err("unavailable");
  }

  /** Returns the browser's next URL, which is empty if the provider is unavailable. */
  async end(site: SiteClient, text: string): Promise<string> {
    const { revocations } = this.#deps;
    const report = (cause: unknown): void => site.report(classifyFailure(cause));
    const sent = open(site, text);
    if (sent !== undefined && !revocations.has(site.policy, sent.session)) {
      await revocations.add(site.policy, sent.session);
      this.#revokeToken(site, sent).catch(report);
    }
    return (await site.provider.logoutUrl(sent?.session).catch(report)) ?? "";
  }

  /** A running refresh or another host may have replaced the cookie's refresh token. */
  async #revokeToken(site: SiteClient, sent: SealedSession): Promise<void> {
    await this.#running.get(keyOf(site, sent));
    const known = this.#newestOf(site, sent);
    // The lock is left to expire, because no host may refresh this session.
    const reply = await this.#shared.lock(updateOf(site, known));
    const shared = reply.is === "outdated" ? open(site, reply.sealed) : undefined;
    await site.provider.revoke(newerOf(known, shared).session);
  }

  /** Never rejects. */
  async #refreshLocked(site: SiteClient, sent: SealedSession): Promise<void> {
    let current = sent;
    for (let attempt = 0; attempt < LOCK_ATTEMPTS_MAX && this.#isDue(site, current); attempt++) {
      const reply = await this.#shared.lock(updateOf(site, current));
      if (reply.is === "locked") continue;
      if (reply.is === "outdated") {
        current = this.#remember(site, newerOf(current, open(site, reply.sealed)));
        continue;
      }
      current = this.#remember(site, await this.#requestTokens(site, current));
      if (reply.is === "ok")
        await this.#shared.store({ ...updateOf(site, current), sealed: current.text });
      break;
    }
    const { text, session } = this.#newestOf(site, current);
    if (session.refreshedMs === sent.session.refreshedMs)
      this.#newest.set(keyOf(site, sent), { text, retryAtMs: this.#deps.clock.nowMs() + RETRY_MS });
  }

  async #requestTokens(site: SiteClient, before: SealedSession): Promise<SealedSession> {
    const next = { ...before.session, generation: before.session.generation + 1 };
    let partial = before;
    try {
      if (next.refreshToken === undefined) return seal(site, { ...next, ...this.#validity() });
      const tokens = await site.provider.refresh(next.refreshToken);
      next.refreshToken = tokens.refresh_token ?? next.refreshToken;
      partial = seal(site, next); // the old refresh token is spent, even if UserInfo fails
      const claims = await site.provider.readClaims(tokens, next);
      site.report();
      return seal(site, { ...next, ...claims, ...this.#validity(tokens) });
    } catch (cause) {
      const failure = classifyFailure(cause);
      site.report(failure);
      if (failure.is === "rejected") void this.#deps.revocations.add(site.policy, next);
      return partial;
    }
  }

  #validity(tokens?: Tokens): Pick<Session, "refreshedMs" | "tokenExpiryMs"> {
    const refreshedMs = this.#deps.clock.wallMs();
    return {
      refreshedMs,
      tokenExpiryMs: tokens?.expires_in ? refreshedMs + tokens.expires_in * 1_000 : undefined,
    };
  }

  #isDue({ policy }: SiteClient, { session }: SealedSession): boolean {
    return (
      !this.#deps.revocations.has(policy, session) &&
      this.#deps.clock.wallMs() >= refreshDueMs(session, policy)
    );
  }

  #newestOf(site: SiteClient, sealed: SealedSession): SealedSession {
    return newerOf(sealed, open(site, this.#newest.get(keyOf(site, sealed))?.text ?? ""));
  }

  /** Returns the newest generation. */
  #remember(site: SiteClient, sealed: SealedSession): SealedSession {
    const newest = this.#newestOf(site, sealed);
    this.#newest.set(keyOf(site, sealed), { text: newest.text });
    return newest;
  }
}

const keyOf = ({ policy }: SiteClient, { session }: SealedSession): string =>
  `${policy.name} ${session.id}`;

const updateOf = ({ policy }: SiteClient, { session: { id, generation } }: SealedSession) => ({
  policy: policy.name,
  id,
  generation,
});

const newerOf = (known: SealedSession, other: SealedSession | undefined): SealedSession =>
  other?.session.id === known.session.id && other.session.generation > known.session.generation
    ? other
    : known;

function open({ codec }: SiteClient, text: string): SealedSession | undefined {
  const session = codec.openSession(text);
  return session && { text, session };
}

function seal({ codec }: SiteClient, session: Session): SealedSession {
  const text = codec.sealSession(session);
  if (text.length > SEALED_SESSION_CHARS_MAX)
    throw new Error(
      "the user's claims are too large for cookies: let the provider send fewer groups",
    );
  return { text, session };
}
