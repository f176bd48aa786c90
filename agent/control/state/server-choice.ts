// Config server failover: selects the server to dial next, and the delay
// (docs/design/config-push.md). The URLs form a queue. The first is in use, and moves to the end
// when it fails. Backoff starts only after a whole round has failed. Each host orders the servers
// by rendezvous hashing, so the hosts of a lost server spread over all others.
import { interleaved, SERVERS_MAX, type ServerList } from "#agent/api/session/server-list.ts";
import { Backoff } from "#agent/base/backoff.ts";
import type { Random } from "#agent/base/clock.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

export const RECONNECT_BASE_MS = 100;
export const RECONNECT_MAX_MS = 10_000;
export const CONNECT_TIMEOUT_MS = 5_000;
/** Connect timeout in the first round, while another server remains to be tried. */
export const FAILOVER_TIMEOUT_MS = 3_000;
/** Limit on URLs learned from servers. The token's URLs do not count. */
export const LEARNED_MAX = 2 * SERVERS_MAX;

export interface ChoiceConfig {
  readonly host: string;
  /** https URLs of the join token. They are never forgotten. */
  readonly servers: readonly string[];
  /** The last lists passed to onLearned() before this start. */
  readonly learned?: readonly string[];
  readonly movedTo?: readonly string[];
}

export interface ChoiceDeps {
  readonly random: Random;
  /** `movedTo` has the servers' URLs if these have replaced all URLs of the token, and is otherwise empty. */
  onLearned?(urls: readonly string[], movedTo: readonly string[]): void;
}

export class ServerChoice {
  readonly #config: ChoiceConfig;
  readonly #deps: ChoiceDeps;
  readonly #backoff: Backoff;
  #learned: readonly string[];
  #movedTo: readonly string[];
  #queue: readonly string[];
  #serverCount = 1;
  #spreadMs = 0;
  /** Failures since the last successful session. */
  #failures = 0;

  constructor(config: ChoiceConfig, deps: ChoiceDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#backoff = new Backoff(
      { baseMs: RECONNECT_BASE_MS, maxMs: RECONNECT_MAX_MS },
      deps.random,
    );
    const { servers, learned = servers, movedTo = [] } = config;
    this.#movedTo = movedTo;
    this.#learned = learned;
    // The token's URLs come first: an operator chose them for this host, and may have edited them.
    const unlisted = servers.filter((url) => !learned.includes(url));
    const listed = learned.filter((url) => servers.includes(url));
    this.#queue = [...new Set([...unlisted, ...movedTo, ...listed, ...learned])];
  }

  /**
   * All URLs in the order to try. One-off requests use it too, so they skip a server that the
   * session found dead.
   */
  get servers(): readonly string[] {
    return this.#queue;
  }

  get connectTimeoutMs(): number {
    const hasAnother = this.#failures < this.#serverCount - 1;
    return hasAnother ? FAILOVER_TIMEOUT_MS : CONNECT_TIMEOUT_MS;
  }

  /**
   * Applies a new server list without moving the session. Servers that are no longer listed are
   * tried last, because they may return.
   */
  update({ servers, spreadMs }: Omit<ServerList, "type">): void {
    const rankOf = (urls: readonly string[]): string =>
      sha256Hex(`${this.#config.host} ${urls[0]}`);
    const ordered = interleaved([...servers].sort((a, b) => (rankOf(a) < rankOf(b) ? -1 : 1)));
    this.#learn(this.#queue.slice(0, 1), ordered);
    this.#serverCount = servers.length;
    this.#spreadMs = spreadMs;
  }

  /** Makes a server's new URLs the next ones to try. */
  moveTo(urls: readonly string[]): void {
    this.#learn(urls, urls);
  }

  #learn(first: readonly string[], listed: readonly string[]): void {
    const { servers } = this.#config;
    const current = [...new Set([...listed, ...first])].slice(0, LEARNED_MAX);
    const movedTo = current.some((url) => servers.includes(url)) ? [] : current;
    const learned = [...new Set([...listed, ...this.#learned])].slice(0, LEARNED_MAX);
    if (`${learned} ${movedTo}` !== `${this.#learned} ${this.#movedTo}`)
      this.#deps.onLearned?.(learned, movedTo);
    this.#learned = learned;
    this.#movedTo = movedTo;
    this.#queue = [...new Set([...first, ...learned, ...servers])];
  }

  /** Resets the backoff after a successful session. */
  succeeded(): void {
    this.#failures = 0;
    this.#backoff.reset();
  }

  /**
   * Advances to the next URL, and returns the delay in milliseconds. `wasOpen` is true if an
   * established session ended.
   */
  failed(wasOpen: boolean): number {
    this.#queue = [...this.#queue.slice(1), ...this.#queue.slice(0, 1)];
    const unit = this.#deps.random.unit();
    const backoffMs = this.#backoff.nextMs();
    const isRoundOver = ++this.#failures % this.#queue.length === 0;
    const waitMs = isRoundOver ? backoffMs : (RECONNECT_BASE_MS * (1 + unit)) / 2;
    // The jittered pause between rounds keeps the agents spread out until a server returns.
    const pauseMs = isRoundOver ? (this.#spreadMs * (1 + unit)) / 2 : 0;
    return Math.round(Math.max(waitMs, wasOpen ? this.#spreadMs * unit : pauseMs));
  }
}
