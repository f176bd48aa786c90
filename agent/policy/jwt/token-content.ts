// The claims and the headers of a verified token. TokenCache stores neither, so a request decodes
// them from its token when they are first read (docs/design/policies.md).
import { assert } from "#agent/base/assert.ts";
import { NO_BYTES, readText } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { type EndUser, mayHaveInexactNumber, parseClaims } from "#agent/policy/end-user.ts";
import type { ClaimOutput, TokenRule } from "#agent/policy/jwt-rules.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { readPayload, type TokenPayload } from "./parse.ts";
import { fieldBytes, outputOf } from "./token-output.ts";

export interface TokenContent {
  readonly user: EndUser;
  /** The claim headers for the app, each line with its CRLF. */
  readonly output: Uint8Array;
}

const DOT = 46;
/** Estimated memory for the content of frequent tokens. A typical one counts 3 KB. */
const CONTENT_BYTES_MAX = 2 * 1024 * 1024;
const ENTRY_BYTES = 2_048;

/**
 * The token that identifies the user of a thread's current request. The next request reuses this
 * object, but the values of `user` and `output` may be stored.
 */
export class CurrentToken implements TokenContent {
  readonly is = "verified";
  /** A copy, because later filters edit the head in place. */
  #bytes = NO_BYTES;
  #digest = "";
  #rule: TokenRule | undefined;
  #content: TokenContent | undefined;
  /**
   * By digest. It fills once after each clearCache(), and frequent tokens tend to come first. With
   * eviction, the claims of every request would survive a minor garbage collection.
   */
  readonly #cache = new Map<TokenRule, Map<string, TokenContent>>();
  #cachedBytes = 0;

  set(token: Uint8Array, digest: string, rule: TokenRule, content: TokenContent | undefined): this {
    if (this.#bytes.length < token.length) this.#bytes = new Uint8Array(token.length);
    copyBytes(token, 0, token.length, this.#bytes, 0);
    this.#digest = digest;
    this.#rule = rule;
    this.#content = content;
    return this;
  }

  get user(): EndUser {
    return this.#read().user;
  }

  get output(): Uint8Array {
    return this.#rule && hasOutput(this.#rule) ? this.#read().output : NO_BYTES;
  }

  clearCache(): void {
    this.#cache.clear();
    this.#cachedBytes = 0;
  }

  #read(): TokenContent {
    const rule = this.#rule;
    assert(rule !== undefined, "a token is set before it is read");
    this.#content ??= this.#cache.get(rule)?.get(this.#digest) ?? this.#decode(rule);
    return this.#content;
  }

  #decode(rule: TokenRule): TokenContent {
    const start = this.#bytes.indexOf(DOT) + 1;
    const end = this.#bytes.indexOf(DOT, start);
    const payload = readPayload(readText(this.#bytes, start, end));
    assert(payload !== undefined, "a verified token has a payload");
    const content = buildContent(payload, rule);
    if (this.#cachedBytes < CONTENT_BYTES_MAX) {
      this.#cachedBytes += ENTRY_BYTES + end - start + content.output.length;
      this.#cache.set(rule, (this.#cache.get(rule) ?? new Map()).set(this.#digest, content));
    }
    return content;
  }
}

const hasOutput = (rule: ClaimOutput): boolean =>
  (rule.payloadHeader ?? rule.claimHeaders) !== undefined;

/** The cost of parsing, so that the routing queue bounds the time that large tokens take. */
const STEPS_PER_CHAR = 1 / 4;
const EXACT_STEPS_PER_CHAR = 2;

/** Exact numbers need a second, slower parse, so verify the token first. */
export function buildContent(token: TokenPayload, rule: ClaimOutput): TokenContent {
  const { json, payload } = token;
  const isInexact = mayHaveInexactNumber(json);
  const claims: Record<string, unknown> = {
    ...(isInexact ? (parseClaims(json) as object) : token.claims),
  };
  const output = hasOutput(rule) ? fieldBytes(outputOf({ claims, payload }, rule)) : NO_BYTES;
  const stepsPerChar = isInexact ? EXACT_STEPS_PER_CHAR : STEPS_PER_CHAR;
  matchingSteps.total += Math.ceil((json.length + output.length) * stepsPerChar);
  for (const name of rule.spaceDelimitedClaims) {
    const value = claims[name];
    if (typeof value === "string") claims[name] = value.split(" ").filter(Boolean);
  }
  return { user: { claims }, output };
}
