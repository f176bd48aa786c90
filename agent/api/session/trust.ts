// The messages that move hosts, join tokens and logins to a new root (ADR 125).
import { isTexts } from "#agent/base/format/json-values.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

/** POST, without authentication. The response is a RootsResponse. */
export const ROOTS_PATH = "/v1/roots";
/** The servers remember this many earlier roots. */
export const FORMER_ROOTS_MAX = 16;
export const RENEWAL_SPREAD_MS_MAX = 300_000;

/** The mesh's roots. A server sends it at the start of each session, and after each change. */
export interface TrustUpdate {
  readonly type: "trust";
  /** Rises with each change, so that an agent can ignore a server that lags. */
  readonly sequence: number;
  /** Trust anchors (agent/io/trust-anchor.ts), like all roots in this file. */
  readonly roots: readonly string[];
  /** The index in `roots` of the issuing root. Agents renew the certificates of any other root. */
  readonly issuing: number;
  /** Each agent delays that renewal by a random share of this time. */
  readonly spreadMs: number;
}

/** A retired root, and a config server's signature under it. See SignedManifest. */
export interface RetiredRoot {
  readonly rootPem: string;
  /** JSON of a Successor. */
  readonly payload: string;
  readonly signature: string;
  readonly certificates: readonly string[];
}

export interface Successor {
  readonly successorPem: string;
  /** An attacker may be able to sign under the retired root too. */
  readonly isCompromised: boolean;
}

export interface RootsResponse {
  readonly trustDomain: string;
  readonly current: TrustUpdate;
  /** Oldest first. */
  readonly retired: readonly RetiredRoot[];
}

/**
 * The text that a host signs with its join key. It covers the host's client certificate and its
 * CSRs, so a copied signature is useless without their keys.
 */
export const joinKeyText = (leafSha256: string | undefined, csrs: readonly string[]): string =>
  JSON.stringify(["ironmesh renewal", leafSha256, csrs]);

const fieldsOf = (value: unknown) => (value ?? {}) as { readonly [name: string]: unknown };
const isUpTo = (value: unknown, max: number): value is number =>
  typeof value === "number" && Number.isInteger(value) && value >= 0 && value <= max;

/** Checks the shape. TrustBundle validates the roots. */
export function parseTrustUpdate(value: unknown): Result<TrustUpdate, string> {
  const { sequence, roots, issuing, spreadMs } = fieldsOf(value);
  return isUpTo(sequence, Number.MAX_SAFE_INTEGER) &&
    isTexts(roots) &&
    isUpTo(issuing, roots.length - 1) &&
    isUpTo(spreadMs, RENEWAL_SPREAD_MS_MAX)
    ? ok({ type: "trust", sequence, roots, issuing, spreadMs })
    : err("a trust update is malformed");
}

export function parseRootsResponse(value: unknown): Result<RootsResponse, string> {
  const { trustDomain, current, retired } = fieldsOf(value);
  const update = parseTrustUpdate(current);
  if (!update.ok) return update;
  return typeof trustDomain === "string" &&
    Array.isArray(retired) &&
    retired.length <= FORMER_ROOTS_MAX &&
    retired.every(isRetiredRoot)
    ? ok({ trustDomain, current: update.value, retired })
    : err("the list of retired roots is malformed");
}

function isRetiredRoot(value: unknown): value is RetiredRoot {
  const { rootPem, payload, signature, certificates } = fieldsOf(value);
  return isTexts([rootPem, payload, signature]) && isTexts(certificates);
}
