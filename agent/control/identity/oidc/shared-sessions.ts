// Shares refreshed sessions with other hosts, through the config server's lock and cache
// (registry/credentials/oidc/). Without a server, each host refreshes by itself.
import { isMapping } from "#agent/api/schema/document.ts";
import {
  SESSION_FORWARD_TIMEOUT_MS,
  type SessionUpdate,
  type SessionUpdateReply,
} from "#agent/api/session/oidc.ts";
import { type Clock, type Timers, within } from "#agent/base/clock.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";

/** Stays below the server's limit for a host, which certificate renewals need too. */
const LOCKS = { burst: 100, refillMs: 60 };
/** After a forwarded request times out, the server waits up to 0.5 s for its own lock. */
const TIMEOUT_MS = SESSION_FORWARD_TIMEOUT_MS + 1_000;
const RETRY_MS = 5_000;
const ALONE = { is: "alone" } as const;

export interface SharedSessionsDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  /** Undefined while the agent starts. */
  client(): ServerClient | undefined;
}

export class SharedSessions {
  readonly #deps: SharedSessionsDeps;
  readonly #limiter: KeyedRateLimiter;
  #retryAtMs = 0;

  constructor(deps: SharedSessionsDeps) {
    this.#deps = deps;
    this.#limiter = new KeyedRateLimiter(LOCKS, deps.clock);
  }

  /** After `ok`, the caller must call store(). `alone`: no server has responded. */
  async lock(update: SessionUpdate): Promise<SessionUpdateReply | typeof ALONE> {
    const mayRequest = this.#deps.clock.nowMs() >= this.#retryAtMs && this.#limiter.take("") === 0;
    return mayRequest ? await this.#post(update) : ALONE;
  }

  /** Also releases the lock. */
  async store(update: Required<SessionUpdate>): Promise<void> {
    await this.#post(update);
  }

  async #post(update: SessionUpdate): Promise<SessionUpdateReply | typeof ALONE> {
    const { client, timers, clock } = this.#deps;
    const request = client()?.post("/v1/oidc-sessions", update);
    const response = request && (await within(timers, TIMEOUT_MS, request));
    const { is, sealed } = response?.ok && isMapping(response.value) ? response.value : {};
    if (is === "ok" || is === "locked") return { is };
    if (is === "outdated" && typeof sealed === "string") return { is, sealed };
    this.#retryAtMs = clock.nowMs() + RETRY_MS;
    return ALONE;
  }
}
