// One thread's JWT verifier, which caches results and tracks verifications in flight. A token is
// verified once, however many requests carry it.
import { DynamicQuota } from "../../base/dynamic-quota.ts";
import type { TokenRule } from "../jwt-rules.ts";
import { TokenCache } from "./token-cache.ts";
import {
  precheckToken,
  type RefusedToken,
  type TokenResult,
  type VerifiedToken,
  type VerifyDeps,
  verifyToken,
} from "./validate.ts";

export interface JwtVerifierDeps extends VerifyDeps {
  bug(error: unknown): void;
  /**
   * Called when a verification starts. Its result needs promise callbacks, which run only when the
   * caller's event loop yields.
   */
  onVerifying?(): void;
}

/** Cache sizes per thread. A token is typically 1 or 2 KB. */
const GOOD_BYTES_MAX = 8 * 1024 * 1024;
const BAD_BYTES_MAX = 1024 * 1024;
/**
 * Maximum concurrent verifications. One takes about 50 us, so only unresponsive issuers let this
 * many accumulate. Clients share this capacity fairly, so that one that forges tokens cannot starve
 * the others.
 */
const IN_FLIGHT_MAX = 1_024;

export class JwtVerifier {
  readonly #deps: JwtVerifierDeps;
  readonly #good = new TokenCache<VerifiedToken>(GOOD_BYTES_MAX);
  readonly #bad = new TokenCache<RefusedToken>(BAD_BYTES_MAX);
  readonly #inFlight = new Map<string, Promise<void>>();
  readonly #quota = new DynamicQuota(IN_FLIGHT_MAX);
  #owners = 0;

  constructor(deps: JwtVerifierDeps) {
    this.#deps = deps;
  }

  /**
   * Returns a cache namespace for one list of rules, because results do not carry over to other
   * rules.
   */
  newOwner(): number {
    return ++this.#owners;
  }

  /** Returns the cached result for the token in bytes[start..end), if it is still valid. */
  find(
    bytes: Uint8Array,
    start: number,
    end: number,
    owner: number,
    wallMs: number,
  ): TokenResult | undefined {
    const good = this.#good.find(bytes, start, end, owner);
    if (good !== undefined && good.untilMs > wallMs && good.removals === good.keys.removals)
      return good;
    const bad = this.#bad.find(bytes, start, end, owner);
    if (bad === undefined || bad.untilMs <= wallMs || wallMs < (bad.fromMs ?? 0)) return undefined;
    return bad.keys === undefined || bad.changes === bad.keys.changes ? bad : undefined;
  }

  /**
   * Returns a rejection that needs no signature check, or a promise that resolves when find() has
   * the result. Undefined: too many verifications are in flight.
   */
  verify(
    text: string,
    rules: readonly TokenRule[],
    owner: number,
    caller: string,
  ): RefusedToken | Promise<void> | undefined {
    const key = `${owner} ${text}`;
    const underWay = this.#inFlight.get(key);
    if (underWay !== undefined) return underWay;
    const prechecked = precheckToken(text, rules, this.#deps.wallMs());
    if (prechecked.is === "refused") {
      this.#cache(text, owner, prechecked);
      return prechecked;
    }
    if (!this.#quota.hasCapacityFor(caller)) return undefined;
    this.#quota.take(caller, 1);
    const done = verifyToken(prechecked, this.#deps)
      .then((result) => this.#cache(text, owner, result))
      .catch(this.#deps.bug)
      .finally(() => {
        this.#inFlight.delete(key);
        this.#quota.take(caller, -1);
      });
    this.#inFlight.set(key, done);
    this.#deps.onVerifying?.();
    return done;
  }

  #cache(text: string, owner: number, result: TokenResult): void {
    // Tokens are ASCII. A non-ASCII one stays invalid, and is parsed again each time.
    const bytes = Uint8Array.from(text, (c) => c.charCodeAt(0));
    const key = { bytes, start: 0, end: bytes.length, owner };
    if (result.is === "verified") this.#good.add(key, result, result.output.length);
    else this.#bad.add(key, result);
  }
}
