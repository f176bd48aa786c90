// What RequestAuthentication resources compile to, for one workload: part of the snapshot. Data only.
import type { PolicyScope } from "./policy-scope.ts";

/** How one issuer's tokens are found, verified and passed on. A token must satisfy one rule of those that look where it stands. */
export interface TokenRule extends PolicyScope {
  /** `NAMESPACE/NAME` of the resource, and the rule in it: `spec.jwtRules[0]`. */
  readonly policy: string;
  readonly path: string;
  /** Absent: any. */
  readonly issuer?: string | undefined;
  /** As bareAudience() has them. Absent: any. */
  readonly audiences?: readonly string[] | undefined;
  readonly keys: KeySource;
  readonly from: readonly TokenLocation[];
  /** The app gets the token too. */
  readonly isForwarded?: true | undefined;
  /** Lower case, as the names in `claimHeaders`. */
  readonly payloadHeader?: string | undefined;
  readonly claimHeaders?: readonly ClaimHeader[] | undefined;
  /** Claims that are several words in one text. */
  readonly spaceDelimitedClaims: readonly string[];
}

export type KeySource =
  | { readonly is: "inline"; readonly keySet: string }
  /** A key set, or an issuer's discovery document that names one. */
  | { readonly is: "url"; readonly url: string; readonly timeoutMs: number };

export type TokenLocation =
  /** `name` and `prefix` in lower case; a prefix is compared without regard to case. */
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
