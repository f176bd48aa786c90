// Validates a JWT against the rules for its location. Issuer, time and audience are checked first
// and synchronously. Only a token that passes them costs a signature verification.
import { keysFor, type PublicKey } from "#agent/api/security/jwks.ts";
import { bareAudience, type TokenRule } from "#agent/policy/jwt-rules.ts";
import type { IssuerKeys, JwksCache } from "./jwks-cache.ts";
import { type ParsedToken, readToken } from "./parse.ts";
import { buildContent, type TokenContent } from "./token-content.ts";
import { OUTPUT_BYTES_MAX } from "./token-output.ts";

export interface VerifiedToken {
  readonly is: "verified";
  readonly rule: TokenRule;
  /** Undefined for a cached token. */
  readonly content: TokenContent | undefined;
  readonly untilMs: number;
  readonly keys: IssuerKeys;
  /** That of `keys` at verification time. If it has changed, the token's key may be gone. */
  readonly generation: number;
}

export interface RefusedToken {
  readonly is: "refused";
  /**
   * 403: the token is for another audience, whether or not it is genuine. 431: its claims are too
   * long to forward.
   */
  readonly status: 401 | 403 | 431;
  readonly reason: string;
  /** The rejection does not hold before this wall time, so it ends if the clock is set back. */
  readonly fromMs?: number | undefined;
  readonly untilMs: number;
  /** Set if a key was missing. The token may pass once these keys change. */
  readonly keys?: IssuerKeys | undefined;
  readonly changes?: number | undefined;
}

export type TokenResult = VerifiedToken | RefusedToken;

/** A token that passed all checks except its signature. */
export interface UnverifiedToken {
  readonly is: "claimed";
  readonly token: ParsedToken;
  readonly rules: readonly TokenRule[];
}

export interface VerifyDeps {
  readonly keys: JwksCache;
  /** Unix milliseconds. */
  wallMs(): number;
  /** False for any failure. Never throws or rejects. */
  verify(token: string, algorithm: string, key: PublicKey): boolean | Promise<boolean>;
}

export interface Progress {
  /** True while the verification waits for its issuer. All other steps end by themselves. */
  awaitsKeys: boolean;
}

const FOREVER = Number.POSITIVE_INFINITY;
/** Allowed clock skew, which is Envoy's default. */
export const CLOCK_SKEW_MS = 60_000;
/** Maximum number of keys tried for a token without a key id. */
const KEYS_TRIED_MAX = 4;
/** How long a missing key is cached, so that not every request triggers a fetch. */
const KEYS_MISSING_MS = 1_000;

const refused = (reason: string, status: RefusedToken["status"] = 401, untilMs = FOREVER) =>
  ({ is: "refused", status, reason, untilMs }) as const;

/** Runs all checks that need no signature. `rules` are those for the token's location. */
export function precheckToken(
  text: string,
  rules: readonly TokenRule[],
  wallMs: number,
): UnverifiedToken | RefusedToken {
  const token = readToken(text);
  if (typeof token === "string") return refused(token);
  const ofIssuer = rules.filter(({ issuer }) => issuer === undefined || issuer === token.issuer);
  if (ofIssuer.length === 0) return refused("Jwt issuer is not configured");
  if (token.notBeforeMs > wallMs + CLOCK_SKEW_MS)
    return refused("Jwt not yet valid", 401, token.notBeforeMs - CLOCK_SKEW_MS);
  if (token.expiresMs + CLOCK_SKEW_MS <= wallMs)
    return { ...refused("Jwt is expired"), fromMs: token.expiresMs + CLOCK_SKEW_MS };
  const audiences = token.audiences.map(bareAudience);
  const forUs = ofIssuer.filter(
    ({ audiences: wanted }) => wanted?.some((one) => audiences.includes(one)) ?? true,
  );
  if (forUs.length === 0) return refused("Audiences in Jwt are not allowed", 403);
  return { is: "claimed", token, rules: forUs };
}

/**
 * Yields each promise that it must wait for, and is resumed with the promise's value. Unlike an
 * async function, it completes synchronously if it needs no wait.
 */
export type VerifySteps = Generator<Promise<unknown>, TokenResult, unknown>;

export function* verifyToken(
  { token, rules }: UnverifiedToken,
  deps: VerifyDeps,
  progress: Progress,
): VerifySteps {
  let failed: RefusedToken | undefined;
  for (const rule of rules) {
    const found = yield* verifyWithRule(rule, token, deps, progress);
    if (found.is === "verified") return found;
    failed ??= found;
  }
  return failed ?? refused("Jwt issuer is not configured");
}

function* verifyWithRule(
  rule: TokenRule,
  token: ParsedToken,
  deps: VerifyDeps,
  progress: Progress,
): VerifySteps {
  const { keys: jwks, verify, wallMs } = deps;
  const keys = jwks.of(rule.keys);
  const find = () => keysFor(keys.keys ?? [], token.algorithm, token.keyId);
  if (rule.keys.is === "url" && find().length === 0) {
    progress.awaitsKeys = true;
    yield jwks.renew(rule.keys);
    progress.awaitsKeys = false;
  }
  const candidates = find().slice(0, KEYS_TRIED_MAX);
  const { changes, generation } = keys;
  if (candidates.length === 0) return rejectWithoutKey(rule, keys, wallMs());
  for (const key of candidates) {
    const check = verify(token.text, token.algorithm, key);
    const isSigned = typeof check === "boolean" ? check : yield check;
    if (isSigned !== true) continue;
    // A key was removed during verification, and it may be this one.
    if (keys.generation !== generation) return yield* verifyWithRule(rule, token, deps, progress);
    return accept(rule, token, keys);
  }
  return { ...refused("Jwt verification fails"), keys, changes };
}

function rejectWithoutKey(rule: TokenRule, keys: IssuerKeys, wallMs: number): RefusedToken {
  const isInline = rule.keys.is === "inline";
  const reason =
    keys.keys === undefined
      ? "Jwks remote fetch is failed"
      : "Jwks doesn't have key to match kid or alg from Jwt";
  return {
    ...refused(reason, 401, isInline ? FOREVER : wallMs + KEYS_MISSING_MS),
    fromMs: isInline ? undefined : wallMs - KEYS_MISSING_MS,
    keys,
    changes: keys.changes,
  };
}

function accept(rule: TokenRule, token: ParsedToken, keys: IssuerKeys): TokenResult {
  const content = buildContent(token, rule);
  if (content.output.length > OUTPUT_BYTES_MAX)
    return refused("Jwt has more claims than fit into the configured headers", 431);
  const untilMs = token.expiresMs + CLOCK_SKEW_MS;
  return { is: "verified", rule, content, untilMs, keys, generation: keys.generation };
}
