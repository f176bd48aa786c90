// Enforces RequestAuthentication (JWT) with Istio's semantics. A request without a token passes,
// unless a rule requires one, and a request with an invalid token does not. Every token at a
// configured location must satisfy each required rule of that location, or else one of its optional
// rules. Among several valid tokens, the first by rule order identifies the end user.
// https://istio.io/latest/docs/reference/config/security/request_authentication/
import { bytesOf, NO_BYTES } from "#agent/base/bytes.ts";
import type { TokenLocation, TokenRule } from "#agent/policy/jwt-rules.ts";
import type { CurrentToken } from "./token-content.ts";
import { cookiesNamed, type FoundParam, paramsNamed, type TokenHead } from "./token-locations.ts";
import type { RefusedToken, TokenResult, VerifiedToken } from "./validate.ts";
import { isCurrent, type JwtVerifier, type RuleList, type Verification } from "./verifier.ts";

/**
 * Some token is still being verified. The request must be checked again after the callback, or
 * after `withinMs`.
 */
export class TokenWait {
  readonly is = "paused";
  readonly withinMs: number;
  readonly #waits: readonly Promise<void>[];
  #isWaiting = true;

  constructor(waits: readonly Promise<void>[], withinMs: number) {
    this.#waits = waits;
    this.withinMs = withinMs;
  }

  start(resume: () => void): void {
    void Promise.all(this.#waits).then(() => {
      if (this.#isWaiting) resume();
    });
  }
  cancel(): void {
    this.#isWaiting = false;
  }
}

/** Too many tokens are being verified. */
export interface TooManyTokens {
  readonly is: "too_many";
}

/** Undefined: the request has no token. */
export type Authentication = CurrentToken | RefusedToken | TokenWait | TooManyTokens | undefined;

interface LocationRules {
  readonly at: TokenLocation;
  /** A token must satisfy one rule of each list. */
  readonly lists: readonly RuleList[];
  /** The header's token prefix, in lower case. */
  readonly prefix: Uint8Array;
  /** Without a prefix: those of other rules for this header. A line that has one is theirs to check. */
  readonly otherPrefixes: readonly Uint8Array[];
}

interface PresentedToken {
  readonly bytes: Uint8Array;
  readonly digest: string;
  readonly known: VerifiedToken;
}

const OVERDUE: RefusedToken = {
  is: "refused",
  status: 401,
  reason: "Jwks remote fetch is failed",
  untilMs: 0,
};
const TOO_MANY: TooManyTokens = { is: "too_many" };
/** Maximum tokens per request. Further ones are not checked, so the request is rejected. */
const TOKENS_MAX = 8;
const MANY_IN_ONE: RefusedToken = { ...OVERDUE, reason: "more than 8 tokens in one request" };
export const MISSING: RefusedToken = { ...OVERDUE, reason: "Jwt is missing" };
/** Added to the slowest issuer's key timeout. A signature check that takes longer is still awaited. */
const VERIFY_MS = 1_000;

/** Finds and verifies the JWTs of requests, for one list of rules. */
export class Authenticator {
  readonly rules: readonly TokenRule[];
  /** After check() has returned a token: the claim headers of the other required rules. */
  otherOutputs: readonly Uint8Array[] = [];
  readonly #required: readonly TokenRule[];
  readonly #locations: readonly LocationRules[];
  readonly #verifier: JwtVerifier;
  readonly #withinMs: number;
  /** State of the current request. */
  #found: VerifiedToken | undefined;
  #foundBytes = NO_BYTES;
  #foundDigest = "";
  /** The first token of each required rule. */
  readonly #presented = new Map<TokenRule, PresentedToken>();
  #refused: RefusedToken | TooManyTokens | undefined;
  #waits: Promise<void>[] = [];
  #count = 0;
  #caller = "";
  #held: readonly Verification[] | undefined;
  /** Reused between requests. Only the first `#usedCount` belong to the current one. */
  readonly #used: Verification[] = [];
  #usedCount = 0;

  constructor(rules: readonly TokenRule[], verifier: JwtVerifier) {
    this.rules = rules;
    this.#required = rules.filter((rule) => rule.isRequired);
    this.#verifier = verifier;
    this.#locations = locationsOf(rules, verifier);
    this.#withinMs =
      VERIFY_MS + Math.max(0, ...rules.map(({ keys }) => (keys.is === "url" ? keys.timeoutMs : 0)));
  }

  /**
   * `held`: the `verifications` of this request before its pause. `caller` identifies the client,
   * and all local processes count as one.
   */
  check(
    head: TokenHead,
    wallMs: number,
    held?: readonly Verification[],
    caller = "",
  ): Authentication {
    this.#caller = caller;
    this.#found = undefined;
    this.#refused = undefined;
    this.#count = 0;
    this.#usedCount = 0;
    this.#held = held;
    for (const location of this.#locations) this.#checkLocation(location, head, wallMs);
    if (this.#required.length > 0) this.#checkRequired();
    return this.#conclude();
  }

  #checkRequired(): void {
    const { currentToken } = this.#verifier;
    if (this.#waits.length === 0 && this.#presented.size < this.#required.length)
      this.#refused ??= MISSING;
    if (this.#found !== undefined) this.#presented.delete(this.#found.rule);
    this.otherOutputs = Array.from(
      this.#presented,
      ([rule, { bytes, digest, known }]) =>
        currentToken.set(bytes, digest, rule, known.content).output,
    );
    this.#presented.clear();
  }

  #conclude(): Authentication {
    const found = this.#found;
    const bytes = this.#foundBytes;
    this.#foundBytes = NO_BYTES; // The view would keep the request's buffer alive.
    if (this.#refused !== undefined) {
      this.#waits = [];
      return this.#refused;
    }
    if (this.#waits.length === 0)
      return (
        found &&
        this.#verifier.currentToken.set(bytes, this.#foundDigest, found.rule, found.content)
      );
    const waits = this.#waits;
    this.#waits = [];
    return new TokenWait(waits, this.#withinMs);
  }

  /** Those of the last check(), which its request must keep during any pause. */
  get verifications(): readonly Verification[] {
    return this.#used.slice(0, this.#usedCount);
  }

  /** Call instead of check() for a request whose tokens are not verified. */
  skip(): void {
    this.#usedCount = 0;
  }

  #checkLocation(location: LocationRules, head: TokenHead, wallMs: number): void {
    const { at } = location;
    if (at.is === "header") {
      for (let i = head.find(at.name); i >= 0; i = head.find(at.name, i + 1))
        this.#checkField(location, head, i, wallMs);
    } else if (at.is === "param") {
      if (head.queryEnd === head.queryStart) return;
      for (const { token } of paramsNamed(head.query, at.name))
        this.#checkToken(location, bytesOf(token), wallMs);
    } else
      for (const token of cookiesNamed(head, at.name))
        this.#checkToken(location, bytesOf(token), wallMs);
  }

  #checkField(location: LocationRules, head: TokenHead, index: number, wallMs: number): void {
    const { bytes, fields } = head;
    const end = fields[index * 4 + 3] as number;
    const start = tokenStart(bytes, fields[index * 4 + 2] as number, end, location.prefix);
    if (start >= end) return;
    for (const other of location.otherPrefixes)
      if (start + other.length < end && isPrefixAt(bytes, start, other)) return;
    if (this.#checkToken(location, bytes.subarray(start, end), wallMs)) head.dropField(index);
  }

  /** Returns true if a rule has verified the token, and keeps it from the app. */
  #checkToken({ lists }: LocationRules, token: Uint8Array, wallMs: number): boolean {
    if (++this.#count > TOKENS_MAX) {
      this.#refused ??= MANY_IN_ONE;
      return false;
    }
    const digest = this.#verifier.digest(token);
    let isRemoved = false;
    for (const list of lists) {
      const known = this.#checkAgainst(list, token, digest, wallMs);
      if (known?.is !== "verified") continue;
      isRemoved ||= known.rule.isForwarded !== true;
      if (known.rule.isRequired)
        this.#presented.getOrInsert(known.rule, { bytes: token, digest, known });
    }
    return isRemoved;
  }

  /** Returns undefined while the token is being verified. */
  #checkAgainst(
    list: RuleList,
    token: Uint8Array,
    digest: string,
    wallMs: number,
  ): TokenResult | TooManyTokens | undefined {
    const known = this.#resultOf(list, token, digest, wallMs);
    if (known instanceof Promise) {
      this.#waits.push(known);
      return undefined;
    }
    // An earlier token's rejection comes first, whether or not it is cached.
    if (known.is !== "verified") this.#refused ??= this.#waits.length === 0 ? known : undefined;
    else if (this.#found === undefined || this.#isBefore(known, this.#found)) {
      this.#found = known;
      this.#foundBytes = token;
      this.#foundDigest = digest;
    }
    return known;
  }

  #resultOf(
    list: RuleList,
    token: Uint8Array,
    digest: string,
    wallMs: number,
  ): Verification["result"] | TooManyTokens {
    const held = this.#held && findIn(this.#held, digest, list.owner);
    if (held?.awaitsKeys === true) return OVERDUE;
    // A rejection is final for its request, which could otherwise fetch keys without end.
    const verification =
      held !== undefined && (settled(held)?.is === "refused" || isCurrent(held, wallMs))
        ? held
        : (this.#verifier.find(digest, list, wallMs) ??
          this.#verifier.verify(token, digest, list, this.#caller));
    if (verification === undefined) return TOO_MANY;
    this.#used[this.#usedCount++] = verification;
    return verification.result;
  }

  /**
   * Returns the query tokens that the app must not receive, last first. Remove them after the
   * request is checked and decided.
   */
  paramsToCut(head: TokenHead): readonly FoundParam[] {
    if (head.queryEnd === head.queryStart) return NO_PARAMS;
    const found = this.#locations.flatMap(({ at, lists }) =>
      at.is !== "param"
        ? []
        : paramsNamed(head.query, at.name).filter(({ token }) => {
            const digest = this.#verifier.digest(bytesOf(token));
            return lists.some(({ owner }) => {
              const known = settled(findIn(this.verifications, digest, owner));
              return known?.is !== "verified" || known.rule.isForwarded !== true;
            });
          }),
    );
    return found.length === 0 ? NO_PARAMS : found.sort((a, b) => b.start - a.start);
  }

  #isBefore(one: VerifiedToken, other: VerifiedToken): boolean {
    return this.rules.indexOf(one.rule) < this.rules.indexOf(other.rule);
  }
}

/**
 * Groups the rules by token location, so that each token is checked against all of them together.
 */
function locationsOf(rules: readonly TokenRule[], verifier: JwtVerifier): LocationRules[] {
  const byLocation = new Map<string, { at: TokenLocation; rules: TokenRule[] }>();
  for (const rule of rules)
    for (const at of rule.from) {
      const name = JSON.stringify(at);
      const there = byLocation.get(name);
      if (there === undefined) byLocation.set(name, { at, rules: [rule] });
      else if (!there.rules.includes(rule)) there.rules.push(rule);
    }
  const all = [...byLocation.values()];
  const prefixesOf = (name: string): Uint8Array[] =>
    all.flatMap(({ at }) =>
      at.is === "header" && at.name === name && at.prefix !== "" ? [bytesOf(at.prefix)] : [],
    );
  return all.map(({ at, rules: there }) => {
    const required = there.filter((rule) => rule.isRequired).map((rule) => [rule]);
    const lists = required.length > 0 ? required : [there];
    return {
      at,
      lists: lists.map((list) => ({ rules: list, owner: verifier.newOwner() })),
      prefix: bytesOf(at.is === "header" ? at.prefix : ""),
      otherPrefixes: at.is === "header" && at.prefix === "" ? prefixesOf(at.name) : [],
    };
  });
}

const findIn = (all: readonly Verification[], digest: string, owner: number) =>
  all.find((known) => known.owner === owner && known.digest === digest);

const settled = (verification: Verification | undefined): TokenResult | undefined =>
  verification?.result instanceof Promise ? undefined : verification?.result;

const NO_PARAMS: readonly FoundParam[] = [];
const SPACE = 32;
/**
 * Bytes that apps may split at: whitespace, and in some encodings non-ASCII bytes, which no token
 * contains.
 */
const isBlank = (byte: number | undefined): boolean =>
  byte !== undefined && (byte === SPACE || byte === 9 || byte > 127);

/**
 * Returns the token's start, or `end` if there is none, as in `Authorization: Basic`. The prefix
 * may follow other credentials, as in Envoy.
 */
function tokenStart(bytes: Uint8Array, start: number, end: number, prefix: Uint8Array): number {
  if (prefix.length === 0) return start;
  for (let from = start; from + prefix.length < end; from++) {
    if (!isPrefixAt(bytes, from, prefix)) continue;
    let at = from + prefix.length;
    while (at < end && isBlank(bytes[at])) at++;
    return at;
  }
  return end;
}

function isPrefixAt(bytes: Uint8Array, from: number, prefix: Uint8Array): boolean {
  for (let i = 0; i < prefix.length; i++) {
    const byte = bytes[from + i] as number;
    const isSame =
      prefix[i] === SPACE
        ? isBlank(byte)
        : (byte >= 65 && byte <= 90 ? byte | 32 : byte) === prefix[i];
    if (!isSame) return false;
  }
  return true;
}
