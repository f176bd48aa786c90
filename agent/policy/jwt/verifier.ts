// One thread's knowledge of tokens: what was judged, and what is being judged. A token is verified once, however many requests bring it.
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
  /** A verdict waits for promise callbacks, which run only when the caller's event loop yields. */
  onVerifying?(): void;
}

/** For each thread; tokens have 1 or 2 KB. */
const GOOD_BYTES_MAX = 8 * 1024 * 1024;
const BAD_BYTES_MAX = 1024 * 1024;
/** Tokens under verification at once. Verifying takes some 50 us, so that only issuers that do not answer ever let so many gather. Callers share this room,
 *  or one that makes up tokens would keep the others' from being verified. */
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

  /** For one list of rules: what they say of a token is no answer for another. */
  newOwner(): number {
    return ++this.#owners;
  }

  /** What is known of the token in bytes[start..end), if it still holds. */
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
    if (bad === undefined || bad.untilMs <= wallMs) return undefined;
    return bad.keys === undefined || bad.changes === bad.keys.changes ? bad : undefined;
  }

  /** The answer, where no signature is needed for it; else what resolves when find() knows it. Undefined: too many are being judged. */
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
    // Tokens are ASCII; what is not stays bad, and is read again each time.
    const bytes = Uint8Array.from(text, (c) => c.charCodeAt(0));
    const key = { bytes, start: 0, end: bytes.length, owner };
    if (result.is === "verified") this.#good.add(key, result);
    else this.#bad.add(key, result);
  }
}
