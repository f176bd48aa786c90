// A data thread's queries to the main thread. Requests that need the same result share one query, so
// a flood of requests does not reach the main thread.

import { BoundedMap } from "#agent/base/bounded-map.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err } from "#agent/base/result.ts";
import type { OidcQuery, OidcResult } from "#agent/policy/oidc/session.ts";
import type { FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";

const TIMEOUT_MS = 15_000;
const UNAVAILABLE: OidcResult = err("unavailable");
const FAILURE_CACHE_MS = 1_000;
/** Each type has its own capacity, so that clients without a session cannot block refreshes. */
const LIMITS = {
  key: { concurrentMax: 1_024, cacheMs: Infinity },
  authorization_url: { concurrentMax: 1_024, cacheMs: 60_000 },
  callback: { concurrentMax: 64, cacheMs: 1_000 },
  refresh: { concurrentMax: 512, cacheMs: 1_000 },
  logout: { concurrentMax: 64, cacheMs: 1_000 },
};

/** Never rejects. */
export type SendQuery = (
  query: OidcQuery,
  limits: { readonly timeoutMs: number; readonly concurrentMax: number },
) => Promise<OidcResult>;

interface SharedQuery {
  readonly id: string;
  readonly type: OidcQuery["is"];
  readonly waiting: Set<() => void>;
  result?: OidcResult;
  expiryMs: number;
}

export class QueryPause implements Pause {
  readonly is = "paused";
  readonly withinMs = TIMEOUT_MS;
  readonly query: SharedQuery;
  #resume = (): void => {};

  constructor(query: SharedQuery) {
    this.query = query;
  }

  start(resume: () => void): void {
    this.#resume = resume;
    if (this.query.result === undefined) this.query.waiting.add(resume);
    else resume();
  }

  cancel(): void {
    this.query.waiting.delete(this.#resume);
  }
}

export class Queries {
  readonly #send: SendQuery;
  readonly #deps: { readonly clock: Clock; bug(cause: unknown): void };
  readonly #byType = new Map<OidcQuery["is"], Map<string, SharedQuery>>();

  constructor(send: SendQuery, deps: { readonly clock: Clock; bug(cause: unknown): void }) {
    this.#send = send;
    this.#deps = deps;
  }

  /** Finds the result that the request has waited for, or else a recent or running query. */
  find(type: OidcQuery["is"], id: string, state: FilterState): OidcResult | QueryPause | undefined {
    for (const { query } of state.findAll(QueryPause))
      if (query.type === type && query.id === id) return query.result ?? UNAVAILABLE;
    const known = this.#byType.get(type)?.get(id);
    if (known === undefined || known.expiryMs <= this.#deps.clock.nowMs()) return undefined;
    return known.result ?? new QueryPause(known);
  }

  /** Queries of one type with the same `id` must be equivalent. */
  run(query: OidcQuery, id: string, state: FilterState): OidcResult | QueryPause {
    const found = this.find(query.is, id, state);
    if (found !== undefined) return found;
    const { concurrentMax, cacheMs } = LIMITS[query.is];
    const shared: SharedQuery = { id, type: query.is, waiting: new Set(), expiryMs: Infinity };
    const known = this.#byType.get(query.is) ?? new BoundedMap<string, SharedQuery>(concurrentMax);
    this.#byType.set(query.is, known.set(id, shared));
    this.#send(query, { timeoutMs: TIMEOUT_MS, concurrentMax })
      .then((result) => {
        shared.result = result;
        shared.expiryMs = this.#deps.clock.nowMs() + (result.ok ? cacheMs : FAILURE_CACHE_MS);
        for (const resume of shared.waiting) resume();
      })
      .catch(this.#deps.bug);
    return new QueryPause(shared);
  }

  clear(): void {
    this.#byType.clear();
  }
}
