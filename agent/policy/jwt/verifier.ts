// One thread's JWT verifier, which caches results and tracks verifications in flight. A token is
// verified once, however many requests carry it.
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import type { TokenRule } from "#agent/policy/jwt-rules.ts";
import { type CacheKey, TokenCache } from "./token-cache.ts";
import {
  type Progress,
  precheckToken,
  type RefusedToken,
  type TokenResult,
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

/** One token's check under one list of rules. A paused request holds its own, whatever the caches keep. */
export interface Verification extends CacheKey, Progress {
  /** A promise until the result is known. It never rejects. */
  result: TokenResult | Promise<void>;
}

const FAILED: RefusedToken = {
  is: "refused",
  status: 401,
  reason: "Jwt verification fails",
  untilMs: 0,
};

/** False once the time or a change of the keys may give another result. */
export function isCurrent({ result }: Verification, wallMs: number): boolean {
  if (result instanceof Promise) return true;
  if (result.untilMs <= wallMs) return false;
  if (result.is === "verified") return result.removals === result.keys.removals;
  return wallMs >= (result.fromMs ?? 0) && result.changes === result.keys?.changes;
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
  readonly #good = new TokenCache<Verification>(GOOD_BYTES_MAX);
  readonly #bad = new TokenCache<Verification>(BAD_BYTES_MAX);
  readonly #inFlight = new Map<string, Verification>();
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
  ): Verification | undefined {
    const good = this.#good.find(bytes, start, end, owner);
    if (good !== undefined && isCurrent(good, wallMs)) return good;
    const bad = this.#bad.find(bytes, start, end, owner);
    return bad !== undefined && isCurrent(bad, wallMs) ? bad : undefined;
  }

  /**
   * Starts or joins the token's verification. A rejection that needs no signature check has its
   * result at once. Undefined: too many verifications are in flight.
   */
  verify(
    text: string,
    rules: readonly TokenRule[],
    owner: number,
    caller: string,
  ): Verification | undefined {
    const key = `${owner} ${text}`;
    const underWay = this.#inFlight.get(key);
    if (underWay !== undefined) return underWay;
    const bytes = Uint8Array.from(text, (c) => c.charCodeAt(0));
    const verification: Verification = { bytes, owner, awaitsKeys: false, result: FAILED };
    const prechecked = precheckToken(text, rules, this.#deps.wallMs());
    if (prechecked.is === "refused") {
      this.#complete(verification, prechecked);
      return verification;
    }
    if (!this.#quota.hasCapacityFor(caller)) return undefined;
    this.#quota.take(caller, 1);
    const end = (result: TokenResult): void => {
      this.#inFlight.delete(key);
      this.#quota.take(caller, -1);
      this.#complete(verification, result);
    };
    verification.result = verifyToken(prechecked, this.#deps, verification).then(end, (error) => {
      end(FAILED);
      this.#deps.bug(error);
    });
    this.#inFlight.set(key, verification);
    this.#deps.onVerifying?.();
    return verification;
  }

  #complete(verification: Verification, result: TokenResult): void {
    verification.result = result;
    if (result.is === "verified") this.#good.add(verification, result.output.length);
    else this.#bad.add(verification);
  }
}
