// Exchanges messages between a mesh's running servers through Consul. Each server has one sealed
// value, tied to a Consul session, so Consul deletes it soon after the server stops.
import type { Clock } from "#agent/base/clock.ts";
import type { ConsulClient } from "#registry/consul/client.ts";
import type { Sealer } from "./seal.ts";

/** Consul's minimum. It takes up to twice this to expire a session. */
const SESSION_TTL_MS = 10_000;
const RENEW_EVERY_MS = 4_000;

interface ConsulExchangeDeps {
  readonly consul: ConsulClient;
  readonly sealer: Sealer;
  readonly clock: Clock;
}

export class ConsulExchange {
  readonly #keyPrefix: string;
  readonly #deps: ConsulExchangeDeps;
  #session: string | undefined;
  #renewedAtMs = 0;
  #published: string | undefined;

  constructor(prefix: string, topic: string, deps: ConsulExchangeDeps) {
    this.#keyPrefix = `${prefix}/${topic}/`;
    this.#deps = deps;
  }

  /**
   * Publishes this server's text and returns those of the other servers. Rejects with
   * ConsulFailure.
   */
  async exchange(text: string): Promise<readonly string[]> {
    const { consul, sealer } = this.#deps;
    const session = await this.#liveSession();
    const own = this.#keyPrefix + session;
    if (text !== this.#published) {
      const isWritten = await consul.acquire(own, sealer.seal(own, text), session);
      this.#published = isWritten ? text : undefined;
    }
    const { value: entries } = await consul.getBelow(this.#keyPrefix);
    // Ignore values that are not locked by their own session: they were copied there.
    const others = entries.filter(({ key, session: by }) => key !== own && key.endsWith(`/${by}`));
    return others.flatMap(({ key, value }) => sealer.open(key, value) ?? []);
  }

  /** Removes this server's text. Never rejects. */
  async end(): Promise<void> {
    const session = this.#session;
    this.#session = undefined;
    if (session !== undefined)
      await this.#deps.consul.destroySession(session).catch(() => undefined); // the session expires anyway
  }

  async #liveSession(): Promise<string> {
    const { consul, clock } = this.#deps;
    const current = this.#session;
    if (current !== undefined && clock.nowMs() - this.#renewedAtMs < RENEW_EVERY_MS) return current;
    const isLive = current !== undefined && (await consul.renewSession(current));
    const session = isLive
      ? current
      : await consul.createSession("ironmesh config server's exchange", SESSION_TTL_MS);
    if (!isLive) this.#published = undefined;
    this.#session = session;
    this.#renewedAtMs = clock.nowMs();
    return session;
  }
}
