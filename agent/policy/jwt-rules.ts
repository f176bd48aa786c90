// Snapshot types for the RequestAuthentications of one workload, as compiled.
import type { PolicyScope } from "./policy-scope.ts";

/**
 * How one issuer's tokens are located, verified and forwarded. A token must satisfy one of the
 * rules that read its location.
 */
export interface TokenRule extends PolicyScope, ClaimOutput {
  /** `NAMESPACE/NAME` of the resource, and the rule in it: `spec.jwtRules[0]`. */
  readonly policy: string;
  readonly path: string;
  /** Absent: any. */
  readonly issuer?: string | undefined;
  /** Normalised by bareAudience(). Absent: any. */
  readonly audiences?: readonly string[] | undefined;
  readonly keys: KeySource;
  readonly from: readonly TokenLocation[];
  /** A request needs a token that satisfies this rule, and no other may be at its locations. */
  readonly isRequired?: true | undefined;
  /** The token is forwarded to the app. */
  readonly isForwarded?: true | undefined;
}

/** How policies and the app receive the claims of a token or a session. */
export interface ClaimOutput {
  /** Lower case, like the names in `claimHeaders`. */
  readonly payloadHeader?: string | undefined;
  readonly claimHeaders?: readonly ClaimHeader[] | undefined;
  /** Claims whose value is a space-delimited list. */
  readonly spaceDelimitedClaims: readonly string[];
}

export type KeySource =
  | { readonly is: "inline"; readonly keySet: string }
  /** A key set, or an issuer's discovery document that names one. */
  | { readonly is: "url"; readonly url: string; readonly timeoutMs: number };

export type TokenLocation =
  /** `name` and `prefix` are in lower case. The prefix is compared case-insensitively. */
  | { readonly is: "header"; readonly name: string; readonly prefix: string }
  | { readonly is: "param"; readonly name: string }
  | { readonly is: "cookie"; readonly name: string };

export interface ClaimHeader {
  readonly header: string;
  /** Claim b inside claim a is ["a", "b"]. */
  readonly claim: readonly string[];
}

/** Envoy's rule: `https://a.example/` and `a.example` are one audience. */
export const bareAudience = (text: string): string =>
  text.replace(/^https?:\/\//, "").replace(/\/$/, "");
