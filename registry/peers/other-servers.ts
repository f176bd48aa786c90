// Queries the mesh's other config servers for host status and traffic figures
// (docs/design/config-server.md). Each reports only on its own agents. Responses are cached for a
// few seconds. With a single server, nothing is sent and no timer runs.

import * as z from "zod";
import type { ServerList } from "#agent/api/session/server-list.ts";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import { VERSION } from "#agent/base/release.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { queryOwner } from "./request-context.ts";

/** A dead or hung server delays a reader by this much. */
export const SHARE_DEADLINE_MS = 1_000;
/**
 * How long the queried server waits for its agents, so that one hung agent does not hide the
 * others.
 */
export const AGENTS_WITHIN_MS = SHARE_DEADLINE_MS / 2;
export const SHARE_FRESH_MS = 4_000;
/**
 * Limit on one reader's distinct queries within SHARE_FRESH_MS. It bounds the cache, and the load
 * that readers can put on another server.
 */
export const QUERIES_MAX = 32;
/** For all readers together. Each may take as many as are still free (DynamicQuota). */
const ALL_QUERIES_MAX = 2 * (QUERIES_MAX - 1);
/** Size limit of the list in one response. The client accepts 4 MiB. */
const SHARE_BYTES_MAX = 3_500_000;
/** Size limit of a request or response that has data for each of many hosts. */
export const BULK_BYTES_MAX = 33_554_432;
/**
 * A server is queried at least once a minute, so it may have run this long after its last response.
 */
const QUERY_INTERVAL_MAX_MS = 60_000;
const REMEMBERED_MAX = 64;

export interface PeerQuery<T> {
  /** The path below /servers/. */
  readonly topic: string;
  readonly body: object;
  readonly schema: z.ZodType<T>;
  /**
   * Wall-clock start of the period that the query covers. A server that has stopped since then
   * counts as missing.
   */
  readonly sinceMs?: number;
  /**
   * Only for the server's own queries, and within withinQuota(). They are exempt from
   * QUERIES_MAX, so that readers cannot cause a gap in the time series or hide a clone.
   */
  readonly deadlineMs?: number;
  /** How long the responses are cached. Default: SHARE_FRESH_MS. */
  readonly freshMs?: number;
  /** Size limit of a response. Default: 4 MiB. */
  readonly bytesMax?: number;
}

export interface Shares<T> {
  /** One for each server that responded, however many URLs it has. */
  readonly shares: readonly { readonly url: string; readonly share: T }[];
  /** A sentence for each server whose share is missing. */
  readonly missing: readonly string[];
}

export interface OtherServersDeps {
  /** Random for each server process. Each response includes it, so that no share counts twice. */
  readonly ownId: string;
  readonly clock: Clock;
  readonly timers: Timers;
  /** The URLs of each other server. Some may lead to this one. */
  servers(): ServerList["servers"];
  ownUrls(): readonly string[];
  /** Sends a request over mutual TLS between servers. */
  post(
    url: URL,
    body: object,
    signal: AbortSignal,
    bytesMax?: number,
  ): Promise<Result<unknown, Failure>>;
}

/** `status` is set if the server responded with an HTTP error. */
interface Failure {
  readonly is: string;
  readonly status?: number;
}

interface PeerResponse<T> {
  readonly url: string;
  readonly server: string;
  readonly share: T;
}

const envelope = z.object({
  server: z.string().regex(/^[0-9a-f]{16}$/),
  share: z.unknown().optional(),
});
const ITSELF = "its URL points to this server";

export class OtherServers {
  readonly #deps: OtherServersDeps;
  readonly #cache = new Map<string, Promise<Shares<unknown>>>();
  readonly #quota = new DynamicQuota(ALL_QUERIES_MAX);
  readonly #uncachedQuota = new DynamicQuota(ALL_QUERIES_MAX);
  /** By server id, in the order of their last responses. */
  readonly #lastSeen = new BoundedMap<string, { readonly url: string; readonly atMs: number }>(
    REMEMBERED_MAX,
  );
  /** The URL that last worked, by the server's list of URLs. */
  readonly #working = new WeakMap<readonly string[], string>();
  readonly #expiries = new Set<Timer>();
  #isStopped = false;

  constructor(deps: OtherServersDeps) {
    this.#deps = deps;
  }

  get isAlone(): boolean {
    return this.#deps.servers().length === 0;
  }

  /** Queries all other servers, or only those with one of the URLs in `only`. Never rejects. */
  query<T>(query: PeerQuery<T>, only?: readonly string[]): Promise<Shares<T>> {
    const isSelected = (url: string): boolean => only?.includes(url) ?? true;
    return this.#shared(
      query,
      this.#deps.servers().filter((urls) => urls.some(isSelected)),
    );
  }

  /**
   * Queries the server whose URLs sort first. Undefined: that is this server, or it did not
   * respond.
   */
  async queryFirst<T>(query: PeerQuery<T>): Promise<T | undefined> {
    const [first] = this.#deps.servers().toSorted();
    if (first === undefined || this.#deps.ownUrls().join() < first.join()) return undefined;
    return (await this.#shared(query, [first])).shares[0]?.share;
  }

  /** Sends the query once, and caches nothing. Never rejects. */
  queryAt<T>(url: string, query: PeerQuery<T>): Promise<Shares<T>> {
    return this.#gather(query, [[url]]);
  }

  /** Limits each operator to QUERIES_MAX concurrent runs of queries that have their own deadlines. */
  async withinQuota<T>(run: () => Promise<Shares<T>>): Promise<Shares<T>> {
    const owner = queryOwner();
    if (!this.#uncachedQuota.hasCapacityFor(owner)) return overQuota(this.#deps.servers());
    this.#uncachedQuota.take(owner, 1);
    return run().finally(() => this.#uncachedQuota.take(owner, -1));
  }

  stop(): void {
    this.#isStopped = true;
    for (const timer of this.#expiries) timer.cancel();
  }

  #shared<T>(query: PeerQuery<T>, servers: ServerList["servers"]): Promise<Shares<T>> {
    if (servers.length === 0)
      return Promise.resolve({ shares: [], missing: this.#ended(query, [], []) });
    const key = JSON.stringify([query.topic, query.body, servers]);
    const known = this.#cache.get(key);
    if (known !== undefined) return known as Promise<Shares<T>>;
    const owner = query.deadlineMs === undefined ? queryOwner() : undefined;
    if (owner !== undefined && !this.#quota.hasCapacityFor(owner))
      return Promise.resolve(overQuota(servers));
    const pending = this.#gather(query, servers);
    this.#cache.set(key, pending);
    if (owner !== undefined) this.#quota.take(owner, 1);
    void pending.then(() => this.#expire(key, owner, query.freshMs));
    return pending;
  }

  #expire(key: string, owner: string | undefined, freshMs = SHARE_FRESH_MS): void {
    if (this.#isStopped) return;
    const timer = this.#deps.timers.after(freshMs, () => {
      this.#cache.delete(key);
      if (owner !== undefined) this.#quota.take(owner, -1);
      this.#expiries.delete(timer);
    });
    this.#expiries.add(timer);
  }

  async #gather<T>(query: PeerQuery<T>, servers: ServerList["servers"]): Promise<Shares<T>> {
    const results = await Promise.all(servers.map((urls) => this.#queryOne(query, urls)));
    const responses = new Map(
      results.flatMap((one) => (one.ok ? [[one.value.server, one.value]] : [])),
    );
    for (const { server, url } of responses.values())
      this.#lastSeen.set(server, { url, atMs: this.#deps.clock.wallMs() });
    const own = this.#deps.ownUrls();
    const failed = servers.flatMap((urls, i) => {
      const result = results[i];
      if (result?.ok !== false) return [];
      const isOwn = result.error === ITSELF && urls.every((url) => own.includes(url));
      return isOwn ? [] : [{ urls, reason: result.error }];
    });
    const silent = failed.flatMap(({ urls }) => urls);
    return {
      shares: [...responses.values()],
      missing: [
        ...failed.map(({ urls, reason }) => missingDataMessage(urls[0], reason)),
        ...this.#ended(query, [...responses.keys()], silent),
      ],
    };
  }

  /**
   * Reports servers that stopped during the period. Their in-memory data is lost, and they are no
   * longer in the server list.
   */
  #ended({ sinceMs }: PeerQuery<unknown>, ids: readonly string[], silent: readonly string[]) {
    if (sinceMs === undefined) return [];
    const urls = [...this.#lastSeen]
      .filter(([id, { atMs }]) => !ids.includes(id) && atMs + QUERY_INTERVAL_MAX_MS > sinceMs)
      .map(([, { url }]) => url)
      .filter((url) => !silent.includes(url));
    return [...new Set(urls)].map((url) =>
      missingDataMessage(url, "it stopped or restarted in this period"),
    );
  }

  /** Tries all URLs of the server in parallel, unless one is known to work. */
  #queryOne<T>(
    query: PeerQuery<T>,
    urls: readonly string[],
  ): Promise<Result<PeerResponse<T>, string>> {
    const { deadlineMs = SHARE_DEADLINE_MS } = query;
    const working = this.#working.get(urls);
    const tried = working === undefined ? urls : [working];
    const abort = new AbortController();
    return new Promise((resolve) => {
      let [left, isOver] = [tried.length, false];
      const end = (result: Result<PeerResponse<T>, string>): void => {
        if (isOver) return;
        isOver = true;
        timer.cancel();
        if (left > 0) abort.abort();
        if (result.ok) this.#working.set(urls, result.value.url);
        else this.#working.delete(urls);
        resolve(result);
      };
      const timer = this.#deps.timers.after(deadlineMs, () =>
        end(err("it did not respond in time")),
      );
      for (const url of tried)
        void this.#post(query, url, abort.signal).then((result) => {
          if (--left === 0 || result.ok) end(result);
        });
    });
  }

  /** The error text is always local, never taken from the other server. */
  async #post<T>(
    { topic, body, schema, bytesMax }: PeerQuery<T>,
    url: string,
    signal: AbortSignal,
  ): Promise<Result<PeerResponse<T>, string>> {
    const { post, ownId } = this.#deps;
    const target = new URL(`/servers/${topic}?from=${ownId}&release=${VERSION}`, url);
    const response = await post(target, body, signal, bytesMax).catch(() => undefined);
    if (response?.ok !== true) {
      if (response?.error.status === undefined) return err("it cannot be reached, or is busy");
      return err(
        response.error.status === 404 ? "it runs an older version" : "it rejected the request",
      );
    }
    const outer = envelope.safeParse(response.value);
    if (outer.data?.server === ownId) return err(ITSELF);
    const share = schema.safeParse(outer.data?.share);
    if (!outer.success || !share.success) return err("its answer is malformed");
    return ok({ url, server: outer.data.server, share: share.data });
  }
}

const overQuota = (servers: ServerList["servers"]): Shares<never> => ({
  shares: [],
  missing: servers.map((urls) => missingDataMessage(urls[0], "too many concurrent queries")),
});

export const missingDataMessage = (url: string | undefined, reason: string): string =>
  `Data of the config server ${url} is missing: ${reason}.`;

/** The first items that fit into one response. */
export function fitting<T>(items: readonly T[]): T[] {
  let bytes = 0;
  const end = items.findIndex((item) => {
    bytes += Buffer.byteLength(JSON.stringify(item)) + 1;
    return bytes > SHARE_BYTES_MAX;
  });
  return items.slice(0, end < 0 ? items.length : end);
}
