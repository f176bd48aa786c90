// Validates a JWT against the rules for its location. Issuer, time and audience are checked first
// and synchronously. Only a token that passes them costs a signature verification.
import { keysFor, type PublicKey } from "#agent/api/security/jwks.ts";
import type { EndUser } from "#agent/policy/end-user.ts";
import { bareAudience, type TokenRule } from "#agent/policy/jwt-rules.ts";
import type { IssuerKeys, JwksCache } from "./jwks-cache.ts";
import { exactClaims, type ParsedToken, readToken } from "./parse.ts";
import { fieldBytes, OUTPUT_BYTES_MAX, outputOf } from "./token-output.ts";

export interface VerifiedToken extends EndUser {
  readonly is: "verified";
  readonly rule: TokenRule;
  /** The claim headers for the app, each line with its CRLF. */
  readonly output: Uint8Array;
  readonly untilMs: number;
  readonly keys: IssuerKeys;
  /**
   * The issuer's count of key removals at verification time. If it has changed, the token's key may
   * be gone.
   */
  readonly removals: number;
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
  /** Resolves to false for any failure. Never rejects. */
  verify(token: string, algorithm: string, key: PublicKey): Promise<boolean>;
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

export async function verifyToken(
  { token, rules }: UnverifiedToken,
  deps: VerifyDeps,
  progress: Progress,
): Promise<TokenResult> {
  let failed: RefusedToken | undefined;
  for (const rule of rules) {
    const found = await verifyWithRule(rule, token, deps, progress);
    if (found.is === "verified") return found;
    failed ??= found;
  }
  return failed ?? refused("Jwt issuer is not configured");
}

async function verifyWithRule(
  rule: TokenRule,
  token: ParsedToken,
  deps: VerifyDeps,
  progress: Progress,
): Promise<TokenResult> {
  const { keys: jwks, verify, wallMs } = deps;
  const keys = jwks.of(rule.keys);
  const find = () => keysFor(keys.keys ?? [], token.algorithm, token.keyId);
  if (find().length === 0 && rule.keys.is === "url") {
    progress.awaitsKeys = true;
    await jwks.renew(rule.keys);
    progress.awaitsKeys = false;
  }
  const candidates = find().slice(0, KEYS_TRIED_MAX);
  const { changes, removals } = keys;
  if (candidates.length === 0)
    return {
      ...refused(
        keys.keys === undefined
          ? "Jwks remote fetch is failed"
          : "Jwks doesn't have key to match kid or alg from Jwt",
        401,
        rule.keys.is === "inline" ? FOREVER : wallMs() + KEYS_MISSING_MS,
      ),
      fromMs: rule.keys.is === "inline" ? undefined : wallMs() - KEYS_MISSING_MS,
      keys,
      changes,
    };
  for (const key of candidates) {
    if (!(await verify(token.text, token.algorithm, key))) continue;
    // A key was removed during verification, and it may be this one.
    if (keys.removals !== removals) return verifyWithRule(rule, token, deps, progress);
    return accept(rule, token, keys, removals);
  }
  return { ...refused("Jwt verification fails"), keys, changes };
}

function accept(
  rule: TokenRule,
  parsed: ParsedToken,
  keys: IssuerKeys,
  removals: number,
): TokenResult {
  const token = { ...parsed, claims: exactClaims(parsed) };
  const output = fieldBytes(outputOf(token, rule));
  if (output.length > OUTPUT_BYTES_MAX)
    return refused("Jwt has more claims than fit into the configured headers", 431);
  return {
    is: "verified",
    claims: withSplitClaims(token, rule),
    rule,
    output,
    untilMs: token.expiresMs + CLOCK_SKEW_MS,
    keys,
    removals,
  };
}

/** Splits space-delimited claims into lists. */
function withSplitClaims(
  { claims }: ParsedToken,
  { spaceDelimitedClaims }: TokenRule,
): EndUser["claims"] {
  const lists = spaceDelimitedClaims.flatMap((name) => {
    const value = Object.hasOwn(claims, name) ? claims[name] : undefined;
    return typeof value === "string" ? [[name, value.split(" ").filter(Boolean)] as const] : [];
  });
  return lists.length === 0 ? claims : { ...claims, ...Object.fromEntries(lists) };
}
