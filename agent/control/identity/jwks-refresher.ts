// Fetches the keys of JWT issuers (JWKS) once for all threads, and refreshes them every few
// minutes. The last good set stays in use while an issuer is unavailable, even across a restart. If
// the host cannot reach an issuer, the config server fetches for it.

import type { PublicKey } from "#agent/api/security/jwks.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { Backoff } from "#agent/base/backoff.ts";
import type { Clock, Random, Timer, Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { JwksUpdate } from "#agent/policy/jwt/jwks-cache.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/** Upper limit on how long a revoked key stays in use. */
export const REFRESH_MS = 300_000;
/**
 * Backoff after a failure, or after a fetch that brought no new key. Doubles each time, up to
 * RETRY_MS_MAX.
 */
export const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 60_000;

export interface KeyStore {
  /** The last stored keys by URL. Empty if nothing is readable. */
  read(): Promise<Readonly<Record<string, readonly PublicKey[]>>>;
  write(keys: Readonly<Record<string, readonly PublicKey[]>>): void;
}

export interface JwksRefresherDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
  readonly store: KeyStore;
  fetch(url: string, timeoutMs: number): Promise<Result<readonly PublicKey[], string>>;
  /** Sends the keys to all data threads. */
  publish(keys: readonly JwksUpdate[]): void;
}

interface Source {
  readonly url: string;
  timeoutMs: number;
  keys: readonly PublicKey[] | undefined;
  failure: string | undefined;
  isFetching: boolean;
  /** Grows with each fetch that brings nothing new. */
  readonly backoff: Backoff;
  /** The earliest time at which a token can cause another fetch. */
  notBeforeMs: number;
  timer: Timer | undefined;
}

export class JwksRefresher implements Subsystem {
  readonly #deps: JwksRefresherDeps;
  readonly #sources = new Map<string, Source>();
  #stored: Promise<Readonly<Record<string, readonly PublicKey[]>>> | undefined;

  constructor(deps: JwksRefresherDeps) {
    this.#deps = deps;
  }

  /**
   * Call before the threads receive the snapshot, so that the URLs they request are already known.
   */
  apply({ workloads }: Pick<Snapshot, "workloads">): void {
    const wanted = sourcesOf(workloads);
    for (const [url, { timer }] of this.#sources) {
      if (wanted.has(url)) continue;
      timer?.cancel();
      this.#sources.delete(url);
    }
    for (const [url, timeoutMs] of wanted) {
      const known = this.#sources.get(url);
      if (known !== undefined) known.timeoutMs = timeoutMs;
      else void this.#addSource(url, timeoutMs);
    }
  }

  async #addSource(url: string, timeoutMs: number): Promise<void> {
    const source: Source = {
      url,
      timeoutMs,
      keys: undefined,
      failure: undefined,
      isFetching: true,
      backoff: new Backoff({ baseMs: RETRY_MS_MIN, maxMs: RETRY_MS_MAX }),
      notBeforeMs: 0,
      timer: undefined,
    };
    this.#sources.set(url, source);
    this.#stored ??= this.#deps.store.read();
    source.keys = (await this.#stored)[url];
    if (source.keys !== undefined) this.#deps.publish([keySetOf(source)]);
    await this.#refresh(source);
  }

  /**
   * Called when a token names a key that the threads lack. Always leads to a publish(), with new or
   * unchanged keys.
   */
  wanted(url: string): void {
    const source = this.#sources.get(url);
    if (source === undefined)
      this.#deps.publish([{ url, keys: undefined }]); // from an outdated snapshot
    else if (source.isFetching)
      return; // the running fetch publishes to all threads
    else if (this.#deps.clock.nowMs() < source.notBeforeMs) this.#deps.publish([keySetOf(source)]);
    else void this.#refresh(source);
  }

  async #refresh(source: Source): Promise<void> {
    const { clock, fetch, log, random, publish, timers } = this.#deps;
    const { url } = source;
    source.timer?.cancel();
    source.isFetching = true;
    const found = await fetch(url, source.timeoutMs).catch((cause) => err(messageOf(cause)));
    source.isFetching = false;
    if (this.#sources.get(url) !== source) return;
    const isNew = found.ok && JSON.stringify(found.value) !== JSON.stringify(source.keys);
    const backoffMs = isNew ? RETRY_MS_MIN : source.backoff.nextMs();
    source.notBeforeMs = clock.nowMs() + backoffMs;
    if (found.ok) {
      if (source.failure !== undefined)
        log.info("fetching the keys of a token issuer works again", { url });
      source.failure = undefined;
      source.keys = found.value;
      if (isNew) {
        source.backoff.reset();
        this.#write();
      }
    } else {
      if (source.failure === undefined)
        log.warn("cannot fetch the keys of a token issuer", {
          url,
          reason: found.error,
          inUse:
            source.keys === undefined ? "none: its tokens are rejected" : "the last known keys",
        });
      source.failure = found.error;
    }
    publish([keySetOf(source)]);
    const againMs = found.ok ? REFRESH_MS * (0.9 + random.unit() / 10) : backoffMs;
    source.timer = timers.after(againMs, () => void this.#refresh(source));
  }

  #write(): void {
    const known = [...this.#sources.values()].flatMap(({ url, keys }) =>
      keys === undefined ? [] : [[url, keys] as const],
    );
    this.#deps.store.write(Object.fromEntries(known));
  }

  /** All current keys, for a new thread. */
  get keySets(): readonly JwksUpdate[] {
    return [...this.#sources.values()].filter(({ keys }) => keys !== undefined).map(keySetOf);
  }

  /** Undefined if all issuers are reachable. */
  get warning(): AgentWarning | undefined {
    const failed = [...this.#sources.values()].filter(({ failure }) => failure !== undefined);
    const [first] = failed;
    if (first === undefined) return undefined;
    const more = failed.length > 1 ? ` (and those of ${failed.length - 1} more)` : "";
    return {
      code: "jwks_fetch_failed",
      message: `cannot fetch the keys of a token issuer${more}: ${first.failure}`,
      hint:
        first.keys === undefined
          ? "its tokens are rejected. Let this host or the config server reach that URL, or write the keys into the RequestAuthentication (`jwks`)"
          : "the last known keys are in use. Let this host or the config server reach that URL",
    };
  }

  stop(): void {
    for (const { timer } of this.#sources.values()) timer?.cancel();
    this.#sources.clear();
  }
}

const keySetOf = ({ url, keys }: Source): JwksUpdate => ({ url, keys });

/** The JWKS URLs, each with the longest timeout that any rule sets. */
function sourcesOf(workloads: readonly LocalWorkload[]): ReadonlyMap<string, number> {
  const found = new Map<string, number>();
  for (const { tokenRules = [] } of workloads)
    for (const { keys } of tokenRules)
      if (keys.is === "url")
        found.set(keys.url, Math.max(keys.timeoutMs, found.get(keys.url) ?? 0));
  return found;
}
