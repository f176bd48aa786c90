// Verifies a CI system's OIDC token (RFC 7519, RFC 8725) against a pipeline's binding. The keys come
// only from the binding's issuer, never from the token. Join rules verify machines' tokens with it
// too. Loaded at the first use.
import { createLocalJWKSet, errors, type JSONWebKeySet, type JWTPayload, jwtVerify } from "jose";
import type { Pipeline, PipelineRequest } from "#agent/api/operator/pipelines.ts";
import type { Clock } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { discoverProvider } from "#agent/pki/oidc/discovery.ts";
import { providerFetch } from "#agent/pki/oidc/provider-fetch.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { claimAt } from "./oidc-user.ts";

/** Public-key algorithms only, so that a published key cannot serve as an HMAC secret. */
const ALGORITHMS = "RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 ES512 EdDSA".split(" ");
const CLOCK_SKEW_SECONDS = 60;
/** Bounds the time for which the store remembers a used token. */
const TOKEN_AGE_MAX_SECONDS = 3_600;
/** A key that the issuer has withdrawn works for at most this long. */
export const KEYS_AGE_MAX_MS = 300_000;
/** Unauthenticated clients can cause one fetch per issuer in this time, also while it fails. */
export const FETCH_INTERVAL_MS = 10_000;
const FETCH_TIMEOUT_MS = 10_000;
/** Claims that identify a run at GitHub, GitLab and Buildkite. */
const RUN_CLAIMS = [
  ...["sub", "workflow_ref", "run_id", "actor", "sha"],
  ...["pipeline_id", "job_id", "user_login", "build_number"],
];
const VALUE_CHARS_MAX = 200;

export interface VerifiedToken {
  /** Of the signed part, because a signature has several valid encodings. */
  readonly sha256: string;
  /** No server accepts the token after this time. */
  readonly untilMs: number;
  /** The claims that identify the run, for the audit log. */
  readonly run: string;
}
export interface TokenFailure {
  readonly code: "provider_failed" | "invalid_token" | "claim_mismatch";
  readonly message: string;
}
type TokenSource = Pick<PipelineRequest, "issuer" | "audience" | "caPem">;
type Keys = Result<ReturnType<typeof createLocalJWKSet>, TokenFailure>;

export class PipelineTokens {
  readonly #clock: Clock;
  /** By issuer and CA. */
  readonly #fetches = new Map<string, { readonly atMs: number; readonly keys: Promise<Keys> }>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** The issuer's keys, or its failure, from a fetch that began at most `ageMaxMs` ago. */
  keys(source: TokenSource, ageMaxMs: number): Promise<Keys> {
    const [id, atMs] = [`${source.issuer} ${source.caPem}`, this.#clock.nowMs()];
    for (const [other, one] of this.#fetches)
      if (atMs - one.atMs >= (other === id ? ageMaxMs : KEYS_AGE_MAX_MS))
        this.#fetches.delete(other);
    const fetch = this.#fetches.getOrInsertComputed(id, () => ({ atMs, keys: fetchKeys(source) }));
    return fetch.keys;
  }

  /** Checks the signature, the issuer, the audience and the times. */
  async claims(token: string, source: TokenSource): Promise<Result<JWTPayload, TokenFailure>> {
    const verified = await this.#claims(token, source, KEYS_AGE_MAX_MS);
    // The issuer may have recovered, or have a new key.
    return verified.ok ? verified : this.#claims(token, source, FETCH_INTERVAL_MS);
  }

  /** A failure's message has the token's own values, and never the binding's. */
  async verify(token: string, pipeline: Pipeline): Promise<Result<VerifiedToken, TokenFailure>> {
    const verified = await this.claims(token, pipeline);
    if (!verified.ok) return verified;
    const claims = verified.value;
    const shown = (name: string) => `${name}=${printable(valuesOf(claims, name).join())}`;
    for (const [name, patterns] of Object.entries(pipeline.claims)) {
      const values = valuesOf(claims, name);
      if (patterns.some((pattern) => values.some((value) => matches(pattern, value)))) continue;
      const has = values.length === 0 ? `no claim ${name}` : shown(name);
      const message = `the token has ${has}, which pipeline ${pipeline.name} does not admit`;
      return err({ code: "claim_mismatch", message });
    }
    const { exp = 0, iat = 0 } = claims;
    const names = new Set([...RUN_CLAIMS, ...Object.keys(pipeline.claims)]);
    return ok({
      sha256: hashOfSecret(token.slice(0, token.lastIndexOf("."))),
      // The second allowance is for the servers' clocks.
      untilMs:
        Math.ceil(Math.min(exp, iat + TOKEN_AGE_MAX_SECONDS) + 2 * CLOCK_SKEW_SECONDS) * 1000,
      run: [...names]
        .filter((name) => valuesOf(claims, name).length > 0)
        .map(shown)
        .join(" "),
    });
  }

  async #claims(
    token: string,
    source: TokenSource,
    keysAgeMaxMs: number,
  ): Promise<Result<JWTPayload, TokenFailure>> {
    const keys = await this.keys(source, keysAgeMaxMs);
    if (!keys.ok) return keys;
    try {
      const { payload } = await jwtVerify(token, keys.value, {
        issuer: source.issuer,
        audience: source.audience,
        algorithms: ALGORITHMS,
        requiredClaims: ["exp", "sub"],
        maxTokenAge: TOKEN_AGE_MAX_SECONDS,
        clockTolerance: CLOCK_SKEW_SECONDS,
        currentDate: new Date(this.#clock.wallMs()),
      });
      return ok(payload);
    } catch (cause) {
      const reason = cause instanceof errors.JOSEError ? printable(cause.message) : "unusable key";
      return err({ code: "invalid_token", message: `the token is not valid: ${reason}` });
    }
  }
}

async function fetchKeys({ issuer, audience, caPem }: TokenSource): Promise<Keys> {
  try {
    const discovered = await discoverProvider({ issuer, clientId: audience, caPem });
    const url = discovered.serverMetadata().jwks_uri;
    if (url === undefined) throw new Error("its discovery document has no jwks_uri");
    const signal = AbortSignal.timeout(FETCH_TIMEOUT_MS);
    const response = await providerFetch(issuer, caPem)(url, { signal });
    if (!response.ok) throw new Error(`${url} answered ${response.status}`);
    return ok(createLocalJWKSet((await response.json()) as JSONWebKeySet));
  } catch (cause) {
    return err({ code: "provider_failed", message: `${issuer}: ${printable(messageOf(cause))}` });
  }
}

/** A claim or its elements as text. JSON rounds large numbers, so those count as absent, like objects. */
export const valuesOf = (claims: JWTPayload, name: string): string[] =>
  [claimAt(claims, name)]
    .flat()
    .filter((one) => ["string", "boolean"].includes(typeof one) || Number.isSafeInteger(one))
    .map(String);

const matches = (pattern: string, value: string): boolean =>
  pattern.endsWith("*") ? value.startsWith(pattern.slice(0, -1)) : value === pattern;

/** A pipeline's author chooses many values, such as a branch's name. */
export const printable = (text: string): string =>
  text.slice(0, VALUE_CHARS_MAX).replace(/[^\x20-\x7e]/g, "?");
