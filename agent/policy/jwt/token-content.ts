// The claims and the headers of a verified token. The cache stores neither, so a request decodes
// them from its token when they are first read (ADR 167).
import { assert } from "#agent/base/assert.ts";
import { NO_BYTES, readText } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { type EndUser, mayHaveInexactNumber, parseClaims } from "#agent/policy/end-user.ts";
import type { TokenRule } from "#agent/policy/jwt-rules.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { readPayload, type TokenPayload } from "./parse.ts";
import { fieldBytes, outputOf } from "./token-output.ts";

export interface TokenContent {
  readonly user: EndUser;
  /** The claim headers for the app, each line with its CRLF. */
  readonly output: Uint8Array;
}

const DOT = 46;

/**
 * The token that identifies the user of a thread's current request. The next request reuses this
 * object, but the values of `user` and `output` may be stored.
 */
export class CurrentToken implements TokenContent {
  readonly is = "verified";
  /** A copy, because later filters edit the head in place. */
  #bytes = NO_BYTES;
  #rule: TokenRule | undefined;
  #content: TokenContent | undefined;

  set(token: Uint8Array, rule: TokenRule, content: TokenContent | undefined): this {
    if (this.#bytes.length < token.length) this.#bytes = new Uint8Array(token.length);
    copyBytes(token, 0, token.length, this.#bytes, 0);
    this.#rule = rule;
    this.#content = content;
    return this;
  }

  get user(): EndUser {
    return (this.#content ?? this.#decode()).user;
  }

  get output(): Uint8Array {
    return this.#rule && hasOutput(this.#rule)
      ? (this.#content ?? this.#decode()).output
      : NO_BYTES;
  }

  #decode(): TokenContent {
    const start = this.#bytes.indexOf(DOT) + 1;
    const payload = readPayload(readText(this.#bytes, start, this.#bytes.indexOf(DOT, start)));
    assert(payload !== undefined && this.#rule !== undefined, "a verified token has a payload");
    this.#content = buildContent(payload, this.#rule);
    return this.#content;
  }
}

const hasOutput = (rule: TokenRule): boolean =>
  (rule.payloadHeader ?? rule.claimHeaders) !== undefined;

/** The cost of parsing, so that the routing queue bounds the time that large tokens take. */
const STEPS_PER_CHAR = 1 / 4;
const EXACT_STEPS_PER_CHAR = 2;

/** Exact numbers need a second, slower parse, so verify the token first. */
export function buildContent(token: TokenPayload, rule: TokenRule): TokenContent {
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
