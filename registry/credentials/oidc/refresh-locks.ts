// Lets one host at a time refresh a session of an OIDCAuthentication, and caches the encrypted result
// for the others. It is only in memory: the cookie alone keeps a session valid (ADR 173).
import type { SessionUpdate, SessionUpdateReply } from "#agent/api/session/oidc.ts";
import type { Clock, Timers } from "#agent/base/clock.ts";
import { sleep } from "#agent/base/clock.ts";
import { TextCache } from "#agent/pki/oidc/text-cache.ts";

/** For each policy, so that its hosts cannot evict the sessions of another. */
const CACHE_CHARS_MAX = 32 * 1024 * 1024;
/** Outlasts a host's requests for the discovery document, tokens, keys and UserInfo. */
const LOCK_MS = 45_000;
const POLL_MS = 25;
/** Far below the timeout of a forwarding server, which would then grant the lock a second time. */
const WAIT_MS = 500;

interface Entry {
  readonly generation: number;
  readonly text: string;
  readonly lockedUntilMs: number;
}

const UNKNOWN: Entry = { generation: 0, text: "", lockedUntilMs: 0 };

export class RefreshLocks {
  readonly #deps: { readonly clock: Clock; readonly timers: Timers };
  readonly #byPolicy = new Map<string, TextCache<Entry>>();

  constructor(deps: { readonly clock: Clock; readonly timers: Timers }) {
    this.#deps = deps;
  }

  /** Waits up to WAIT_MS for another host's lock. */
  async update(update: SessionUpdate): Promise<SessionUpdateReply> {
    const { clock, timers } = this.#deps;
    const deadlineMs = clock.nowMs() + WAIT_MS;
    for (;;) {
      const reply = this.#attempt(update);
      if (reply.is !== "locked" || clock.nowMs() >= deadlineMs) return reply;
      await sleep(timers, POLL_MS);
    }
  }

  /** Frees the sessions of deleted policies. */
  retain(isDeclared: (policy: string) => boolean): void {
    for (const policy of this.#byPolicy.keys())
      if (!isDeclared(policy)) this.#byPolicy.delete(policy);
  }

  #attempt({ policy, id, generation, sealed }: SessionUpdate): SessionUpdateReply {
    const nowMs = this.#deps.clock.nowMs();
    const sessions = this.#byPolicy.getOrInsertComputed(
      policy,
      () => new TextCache<Entry>(CACHE_CHARS_MAX),
    );
    const known = sessions.get(id) ?? UNKNOWN;
    if (known.generation > generation) return { is: "outdated", sealed: known.text };
    if (sealed !== undefined) sessions.set(id, { generation, text: sealed, lockedUntilMs: 0 });
    else if (nowMs < known.lockedUntilMs) return { is: "locked" };
    else sessions.set(id, { ...known, lockedUntilMs: nowMs + LOCK_MS });
    return { is: "ok" };
  }
}
