// One thread's JWT verifier, which caches results and tracks verifications in flight. A token is
// verified once, however many requests carry it.
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { readText } from "#agent/base/bytes.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import type { TokenRule } from "#agent/policy/jwt-rules.ts";
import { TokenCache } from "./token-cache.ts";
import { CurrentToken } from "./token-content.ts";
import {
  type Progress,
  precheckToken,
  type RefusedToken,
  type TokenResult,
  type VerifyDeps,
  type VerifySteps,
  verifyToken,
} from "./validate.ts";

export interface JwtVerifierDeps extends VerifyDeps {
  readonly timers: Timers;
  /** SHA-256, with one character per byte. */
  digest(token: Uint8Array): string;
  bug(error: unknown): void;
  /**
   * Called when a verification must wait. Its result needs promise callbacks, which run only when the
   * caller's event loop yields.
   */
  onVerifying?(): void;
}

/** The rules for one token location. */
export interface RuleList {
  readonly rules: readonly TokenRule[];
  /** From newOwner(). */
  readonly owner: number;
}

/** One token's check under one list of rules. A paused request holds its own, whatever the caches keep. */
export interface Verification extends Progress {
  readonly digest: string;
  readonly owner: number;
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
  if (result.is === "verified") return result.generation === result.keys.generation;
  return wallMs >= (result.fromMs ?? 0) && result.changes === result.keys?.changes;
}

/** Cached rejections per thread. */
const REJECTIONS_MAX = 512;
/** The caches are released after one whole interval without a token. */
const IDLE_INTERVAL_MS = 30_000;
/**
 * Maximum concurrent verifications. One takes about 50 us, so only unresponsive issuers let this
 * many accumulate. Clients share this capacity fairly, so that one that forges tokens cannot starve
 * the others.
 */
const IN_FLIGHT_MAX = 1_024;

export class JwtVerifier {
  readonly currentToken = new CurrentToken();
  readonly #deps: JwtVerifierDeps;
  #verified: TokenCache | undefined;
  readonly #rejected = new BoundedMap<string, Verification>(REJECTIONS_MAX);
  readonly #inFlight = new Map<string, Verification>();
  readonly #quota = new DynamicQuota(IN_FLIGHT_MAX);
  #owners = 0;
  #idleTimer: Timer | undefined;
  #isIdle = true;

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

  digest(token: Uint8Array): string {
    return this.#deps.digest(token);
  }

  /** Returns the token's cached or running verification, if it is still valid. */
  find(digest: string, list: RuleList, wallMs: number): Verification | undefined {
    this.#isIdle = false;
    this.#idleTimer ??= this.#startIdleTimer();
    const verified = this.#findVerified(digest, list);
    if (verified !== undefined && isCurrent(verified, wallMs)) return verified;
    const key = keyOf(digest, list);
    const other = this.#inFlight.get(key) ?? this.#rejected.get(key);
    return other !== undefined && isCurrent(other, wallMs) ? other : undefined;
  }

  #findVerified(digest: string, { owner, rules }: RuleList): Verification | undefined {
    const cached = this.#verified?.find(digest, owner);
    if (cached === undefined) return undefined;
    const { ruleIndex, untilMs, generation } = cached;
    const rule = rules[ruleIndex] as TokenRule;
    const keys = this.#deps.keys.of(rule.keys);
    const result = { is: "verified", rule, content: undefined, untilMs, keys, generation } as const;
    return { digest, owner, awaitsKeys: false, result };
  }

  /**
   * Verifies a token that find() does not have. The result is a promise only if it waits for keys
   * or for the thread pool. Undefined: too many verifications are in flight.
   */
  verify(
    token: Uint8Array,
    digest: string,
    list: RuleList,
    caller: string,
  ): Verification | undefined {
    const { owner, rules } = list;
    const verification: Verification = { digest, owner, awaitsKeys: false, result: FAILED };
    const prechecked = precheckToken(readText(token, 0, token.length), rules, this.#deps.wallMs());
    if (prechecked.is === "refused") return this.#complete(verification, list, prechecked);
    if (!this.#quota.hasCapacityFor(caller)) return undefined;
    const outcome = this.#run(verifyToken(prechecked, this.#deps, verification));
    if (!(outcome instanceof Promise)) return this.#complete(verification, list, outcome);
    const key = keyOf(digest, list);
    this.#inFlight.set(key, verification);
    this.#quota.take(caller, 1);
    verification.result = outcome.then((result) => {
      this.#inFlight.delete(key);
      this.#quota.take(caller, -1);
      this.#complete(verification, list, result);
    });
    this.#deps.onVerifying?.();
    return verification;
  }

  #run(steps: VerifySteps, awaited?: unknown): TokenResult | Promise<TokenResult> {
    try {
      const step = steps.next(awaited);
      if (step.done === true) return step.value;
      return step.value.then(
        (value) => this.#run(steps, value),
        (error) => this.#fail(error),
      );
    } catch (error) {
      return this.#fail(error);
    }
  }

  #fail(error: unknown): RefusedToken {
    this.#deps.bug(error);
    return FAILED;
  }

  #complete(verification: Verification, list: RuleList, result: TokenResult): Verification {
    const { digest, owner } = verification;
    verification.result = result;
    if (result.is === "verified") {
      const { rule, generation, untilMs } = result;
      const cached = { ruleIndex: list.rules.indexOf(rule), generation, untilMs };
      this.#verified ??= new TokenCache();
      this.#verified.add(digest, owner, cached, this.#deps.wallMs());
    } else this.#rejected.set(keyOf(digest, list), verification);
    return verification;
  }

  #startIdleTimer(): Timer {
    return this.#deps.timers.after(IDLE_INTERVAL_MS, () => {
      this.currentToken.clearCache();
      if (this.#isIdle) {
        this.#verified?.clear();
        this.#rejected.clear();
      }
      this.#idleTimer = this.#isIdle ? undefined : this.#startIdleTimer();
      this.#isIdle = true;
    });
  }
}

const keyOf = (digest: string, { owner }: RuleList): string => `${digest}${owner}`;
