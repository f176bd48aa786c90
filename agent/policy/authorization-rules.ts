// Snapshot types for the AuthorizationPolicies of one local port, as compiled.

import type { ExtAuthzProvider } from "./ext-authz-provider.ts";
import type { PolicyScope } from "./policy-scope.ts";

/**
 * DENY is evaluated first, then ALLOW, as in Istio. Without any ALLOW policy, the call is allowed.
 */
export interface Authorization {
  readonly deny: readonly AuthorizationRules[];
  readonly allow: readonly AuthorizationRules[];
  /**
   * CUSTOM policies, checked first and in this order. Each provider must allow the requests that
   * its policies match. Undefined: there are none.
   */
  readonly extAuthz?: readonly ExtAuthzRules[] | undefined;
  /** AUDIT policies, whose matches are only logged and counted. Undefined: there are none. */
  readonly audit?: readonly AuthorizationRules[] | undefined;
  /**
   * The authorization that would apply if dry-run policies were also enforced. Undefined: there are
   * none.
   */
  readonly dryRun?: Authorization | undefined;
}

export interface ExtAuthzRules {
  readonly provider: ExtAuthzProvider;
  readonly policies: readonly AuthorizationRules[];
}

export interface AuthorizationRules extends PolicyScope {
  /** `NAMESPACE/NAME`, which is returned to a denied client. */
  readonly policy: string;
  /** The provider name of a CUSTOM policy, if no such provider exists. */
  readonly lacks?: string | undefined;
  /** Any rule may match. An ALLOW policy without rules allows nothing. */
  readonly rules: readonly AuthorizationRule[];
}

/**
 * `from`, `to` and `when` must all match. Within `from` and `to`, any entry may match. An empty
 * list matches everything.
 */
export interface AuthorizationRule {
  readonly from: readonly SourceMatch[];
  readonly to: readonly OperationMatch[];
  readonly when: readonly ConditionMatch[];
  /** Unix milliseconds. From then on, the rule matches nothing. Only rules for users have it. */
  readonly expiresAtMs?: number | undefined;
}

/**
 * Istio's patterns: exact, `prefix*`, `*suffix` or `*`. Any pattern in a list may match, and every
 * specified list must match.
 */
export type Patterns = readonly string[];

export interface SourceMatch {
  /** `TRUST_DOMAIN/ns/NAMESPACE/sa/ACCOUNT`, without `spiffe://`, or `user:NAME` or `group:NAME`. */
  readonly principals?: Patterns | undefined;
  readonly notPrincipals?: Patterns | undefined;
  readonly namespaces?: Patterns | undefined;
  readonly notNamespaces?: Patterns | undefined;
  /** `ISSUER/SUBJECT` of a verified token. */
  readonly requestPrincipals?: Patterns | undefined;
  readonly notRequestPrincipals?: Patterns | undefined;
  /** `NAMESPACE/ACCOUNT`, exact. */
  readonly serviceAccounts?: readonly string[] | undefined;
  readonly notServiceAccounts?: readonly string[] | undefined;
  readonly trustDomains?: Patterns | undefined;
  readonly notTrustDomains?: Patterns | undefined;
  readonly ipBlocks?: readonly string[] | undefined;
  readonly notIpBlocks?: readonly string[] | undefined;
  /** The original client's address. See agent/policy/authz/client-address.ts. */
  readonly remoteIpBlocks?: readonly string[] | undefined;
  readonly notRemoteIpBlocks?: readonly string[] | undefined;
}
export interface OperationMatch {
  readonly hosts?: Patterns | undefined;
  readonly notHosts?: Patterns | undefined;
  readonly ports?: readonly number[] | undefined;
  readonly notPorts?: readonly number[] | undefined;
  readonly methods?: Patterns | undefined;
  readonly notMethods?: Patterns | undefined;
  readonly paths?: Patterns | undefined;
  readonly notPaths?: Patterns | undefined;
}
export interface ConditionMatch {
  readonly key:
    | { readonly is: "header"; readonly name: string }
    | { readonly is: "source.ip" }
    | { readonly is: "remote.ip" }
    | { readonly is: "source.namespace" }
    | { readonly is: "source.serviceAccount" }
    | { readonly is: "source.trustDomain" }
    | { readonly is: "source.principal" }
    | { readonly is: "destination.ip" }
    | { readonly is: "destination.port" }
    | { readonly is: "connection.sni" }
    | { readonly is: "request.auth.principal" }
    /**
     * A claim of a verified token. Claim b inside claim a has the path ["a", "b"]. `key` is the
     * original spelling.
     */
    | { readonly is: "claim"; readonly path: readonly string[]; readonly key: string };
  readonly values?: Patterns | undefined;
  readonly notValues?: Patterns | undefined;
}

/** True if no policy applies, so everything is allowed without evaluation. */
export const isOpen = ({ deny, allow, extAuthz }: Authorization): boolean =>
  deny.length === 0 && allow.length === 0 && extAuthz === undefined;

/**
 * True if there are AUDIT or dry-run policies, whose matches must be logged although they never
 * deny.
 */
export const hasAuditOrDryRun = ({ audit, dryRun }: Authorization): boolean =>
  audit !== undefined || dryRun !== undefined;
