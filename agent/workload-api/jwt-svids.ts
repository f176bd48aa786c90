// Fetches JWT-SVIDs and their public keys from the config server, caches both in memory, and
// validates tokens. Without a server, a cached token serves until shortly before it expires.

import type { JwtSvidRequest } from "#agent/api/messages/host-requests.ts";
import { keysFor, type PublicKey } from "#agent/api/security/jwks.ts";
import { JWT_SVID_LIFETIME_MS, type JwtSvidResponse } from "#agent/api/security/svid.ts";
import type { Clock } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import { verifyToken } from "#agent/pki/token-signature.ts";
import type { Claims } from "#agent/policy/end-user.ts";
import { readToken } from "#agent/policy/jwt/parse.ts";
import { CLOCK_SKEW_MS } from "#agent/policy/jwt/validate.ts";
import type { GrpcFailure } from "#agent/protocol/grpc-server.ts";

export interface JwtSvidsDeps {
  readonly clock: Clock;
  /** Undefined while the agent starts. */
  client(): ServerClient | undefined;
}

/** Requests to the server for each workload. This also bounds its cached tokens, to about 90. */
const SIGNATURES: Budget = { burst: 32, refillMs: 5_000 };
const RENEW_AFTER_MS = JWT_SVID_LIFETIME_MS / 2;
const USABLE_MS = JWT_SVID_LIFETIME_MS - 30_000;
const KEYS_FRESH_MS = 60_000;
/** The pause after a failure, and between the fetches that unknown key ids cause. */
const RETRY_MS = 5_000;

type Outcome<T> = Result<T, GrpcFailure>;

interface Entry {
  token?: { readonly text: string; readonly keyId: unknown; readonly atMs: number } | undefined;
  pending?: Promise<Outcome<string>> | undefined;
  triedAtMs: number;
}

export class JwtSvids {
  readonly #deps: JwtSvidsDeps;
  readonly #signatures: KeyedRateLimiter;
  /** By request. */
  readonly #entries = new Map<string, Entry>();
  #keys: readonly PublicKey[] | undefined;
  #keysFetch: { readonly atMs: number; readonly done: Promise<Outcome<unknown>> } | undefined;
  #keysFreshUntilMs = 0;

  constructor(deps: JwtSvidsDeps) {
    this.#deps = deps;
    this.#signatures = new KeyedRateLimiter(SIGNATURES, deps.clock);
  }

  /** `workload` names the limit that a request to the server counts against. */
  async fetch(workload: string, request: JwtSvidRequest): Promise<Outcome<string>> {
    const nowMs = this.#deps.clock.nowMs();
    const name = JSON.stringify(request);
    const entry = this.#entries.get(name) ?? { triedAtMs: nowMs };
    const { token } = entry;
    const isUsable =
      token !== undefined && nowMs - token.atMs < USABLE_MS && this.#hasKey(token.keyId);
    const isDue =
      !isUsable || (nowMs - token.atMs >= RENEW_AFTER_MS && nowMs - entry.triedAtMs >= RETRY_MS);
    if (isDue && entry.pending === undefined && this.#signatures.take(workload) === 0) {
      for (const [old, { triedAtMs }] of this.#entries)
        if (nowMs - triedAtMs > USABLE_MS) this.#entries.delete(old);
      this.#entries.set(name, entry);
      entry.triedAtMs = nowMs;
      entry.pending = this.#renew(entry, request);
    }
    if (!isUsable)
      return (
        entry.pending ??
        err({
          status: "RESOURCE_EXHAUSTED",
          message: "the workload requested too many new JWT-SVIDs; retry in 5 s",
        })
      );
    void this.keys();
    return ok(token.text);
  }

  /** Waits for the server only if no keys are cached. Stale keys are refreshed in the background. */
  async keys(): Promise<Outcome<readonly PublicKey[]>> {
    const fetched =
      this.#deps.clock.nowMs() >= this.#keysFreshUntilMs ? this.#fetchKeys() : undefined;
    const result = this.#keys === undefined ? await fetched : undefined;
    return result?.ok === false ? result : ok(this.#keys ?? []);
  }

  /** Makes the next use fetch the keys. */
  expireKeys(): void {
    this.#keysFreshUntilMs = 0;
    this.#keysFetch = undefined;
  }

  /** Resolves to the claims of a token that the mesh signed for `audience`. */
  async validate(text: string, audience: string): Promise<Outcome<Claims>> {
    const invalid = (message: string) => err({ status: "INVALID_ARGUMENT" as const, message });
    const token = readToken(text);
    if (typeof token === "string") return invalid(token);
    if (token.expiresMs + CLOCK_SKEW_MS <= this.#deps.clock.wallMs())
      return invalid("Jwt is expired");
    if (!token.audiences.includes(audience)) return invalid("Audiences in Jwt are not allowed");
    // After an idle period, the cache may still have a key that was removed as compromised.
    const isStale =
      this.#deps.clock.nowMs() - Math.max(this.#keysFreshUntilMs, this.#keysFetch?.atMs ?? 0) >
      KEYS_FRESH_MS;
    if (isStale || !this.#hasKey(token.keyId)) await this.#fetchKeys();
    const keys = await this.keys();
    if (!keys.ok) return keys;
    const [key] = keysFor(keys.value, token.algorithm, token.keyId ?? "");
    const isSigned = key !== undefined && (await verifyToken(text, token.algorithm, key));
    return isSigned ? ok(token.claims) : invalid("Jwt verification fails");
  }

  #hasKey(keyId: unknown): boolean {
    return this.#keys?.some(({ kid }) => kid === keyId) === true;
  }

  #fetchKeys(): Promise<Outcome<unknown>> {
    const atMs = this.#deps.clock.nowMs();
    if (this.#keysFetch === undefined || atMs - this.#keysFetch.atMs >= RETRY_MS)
      this.#keysFetch = { atMs, done: this.#post("/v1/spiffe/keys", {}) };
    return this.#keysFetch.done;
  }

  async #renew(entry: Entry, request: JwtSvidRequest): Promise<Outcome<string>> {
    const response = await this.#post("/v1/spiffe/jwt-svids", request);
    entry.pending = undefined;
    if (!response.ok) {
      if (response.error.status === "PERMISSION_DENIED") entry.token = undefined;
      return response;
    }
    const token = readToken(String(response.value));
    if (typeof token === "string") return unavailable(token);
    entry.token = { text: token.text, keyId: token.keyId, atMs: entry.triedAtMs };
    return ok(token.text);
  }

  /** Stores the response's keys, and resolves to its token. */
  async #post(path: string, body: object): Promise<Outcome<unknown>> {
    const response = await this.#deps.client()?.post(path, body);
    if (response === undefined) return unavailable("the agent is starting");
    if (!response.ok) {
      const { error } = response;
      return error.is === "refused"
        ? err({ status: "PERMISSION_DENIED", message: error.message })
        : unavailable(error.reason);
    }
    const { keys, token } = (response.value ?? {}) as Partial<JwtSvidResponse>;
    if (!Array.isArray(keys)) return unavailable("the response is malformed");
    this.#keys = keys;
    this.#keysFreshUntilMs = this.#deps.clock.nowMs() + KEYS_FRESH_MS;
    return ok(token);
  }
}

const unavailable = (reason: string): Outcome<never> =>
  err({ status: "UNAVAILABLE", message: `the request to the config server failed: ${reason}` });
