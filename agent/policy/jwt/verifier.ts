// One thread's knowledge of tokens: what was judged, and what is being judged. A token is verified once, however many requests bring it.
import { SharedRoom } from "../../base/dynamic-quota.ts";
import type { TokenRule } from "../jwt-rules.ts";
import { TokenCache } from "./token-cache.ts";
import {
  claimOf,
  type JudgeDeps,
  type JudgedToken,
  judge,
  type RefusedToken,
  type VerifiedToken,
} from "./validate.ts";

export interface TokenDeskDeps extends JudgeDeps {
  bug(error: unknown): void;
  /** A verdict waits for promise callbacks, which run only when the caller's event loop yields. */
  onJudging?(): void;
}

/** For each thread; tokens have 1 or 2 KB. */
const GOOD_BYTES_MAX = 8 * 1024 * 1024;
const BAD_BYTES_MAX = 1024 * 1024;
/** Tokens under verification at once. Verifying takes some 50 us, so that only issuers that do not answer ever let so many gather. Callers share this room,
 *  or one that makes up tokens would keep the others' from being verified. */
const JUDGING_MAX = 1_024;

export class TokenDesk {
  readonly #deps: TokenDeskDeps;
  readonly #good = new TokenCache<VerifiedToken>(GOOD_BYTES_MAX);
  readonly #bad = new TokenCache<RefusedToken>(BAD_BYTES_MAX);
  readonly #judging = new Map<string, Promise<void>>();
  readonly #room = new SharedRoom(JUDGING_MAX);
  #owners = 0;

  constructor(deps: TokenDeskDeps) {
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
  ): JudgedToken | undefined {
    const good = this.#good.find(bytes, start, end, owner);
    if (good !== undefined && good.untilMs > wallMs && good.losses === good.keys.losses)
      return good;
    const bad = this.#bad.find(bytes, start, end, owner);
    if (bad === undefined || bad.untilMs <= wallMs) return undefined;
    return bad.keys === undefined || bad.changes === bad.keys.changes ? bad : undefined;
  }

  /** The answer, where no signature is needed for it; else what resolves when find() knows it. Undefined: too many are being judged. */
  judge(
    text: string,
    rules: readonly TokenRule[],
    owner: number,
    caller: string,
  ): RefusedToken | Promise<void> | undefined {
    const key = `${owner} ${text}`;
    const underWay = this.#judging.get(key);
    if (underWay !== undefined) return underWay;
    const claimed = claimOf(text, rules, this.#deps.wallMs());
    if (claimed.is === "refused") {
      this.#keep(text, owner, claimed);
      return claimed;
    }
    if (!this.#room.hasMoreFor(caller)) return undefined;
    this.#room.take(caller, 1);
    const done = judge(claimed, this.#deps)
      .then((judged) => this.#keep(text, owner, judged))
      .catch(this.#deps.bug)
      .finally(() => {
        this.#judging.delete(key);
        this.#room.take(caller, -1);
      });
    this.#judging.set(key, done);
    this.#deps.onJudging?.();
    return done;
  }

  #keep(text: string, owner: number, judged: JudgedToken): void {
    // Tokens are ASCII; what is not stays bad, and is read again each time.
    const bytes = Uint8Array.from(text, (c) => c.charCodeAt(0));
    const key = { bytes, start: 0, end: bytes.length, owner };
    if (judged.is === "verified") this.#good.add(key, judged);
    else this.#bad.add(key, judged);
  }
}
