// What AuthorizationPolicy resources compile to, for one local port: part of the snapshot. Data only.

import type { ExtAuthzProvider } from "./ext-authz-provider.ts";
import type { PolicyScope } from "./policy-scope.ts";

/** DENY is looked at first, then ALLOW; no ALLOW policy at all: allowed (Istio's order). */
export interface Authorization {
  readonly deny: readonly AuthorizationRules[];
  readonly allow: readonly AuthorizationRules[];
  /** Asked before all others, in this order; each must let pass what its policies match. Undefined: there are none. */
  readonly outside?: readonly ExtAuthzRules[] | undefined;
  /** They decide nothing: what matches is logged and counted. Undefined: there are none. */
  readonly audit?: readonly AuthorizationRules[] | undefined;
  /** What would hold if the dry runs among the policies were enforced too. Undefined: there are none. */
  readonly dryRun?: Authorization | undefined;
}

export interface ExtAuthzRules {
  readonly provider: ExtAuthzProvider;
  readonly policies: readonly AuthorizationRules[];
}

export interface AuthorizationRules extends PolicyScope {
  /** `NAMESPACE/NAME`, shown to who is refused. */
  readonly policy: string;
  /** The provider that a policy of action CUSTOM names, where there is none of that name. */
  readonly lacks?: string | undefined;
  /** Any of these; an ALLOW policy with none admits nobody. */
  readonly rules: readonly AuthorizationRule[];
}

/** `from`, `to` and `when` must each hold; within `from` and `to`, any of the list. Empty: holds. */
export interface AuthorizationRule {
  readonly from: readonly SourceMatch[];
  readonly to: readonly OperationMatch[];
  readonly when: readonly ConditionMatch[];
}

/** Exact, `prefix*`, `*suffix` or `*`, as Istio writes them. Within a list: any. All lists that are given must hold. */
export type Patterns = readonly string[];

export interface SourceMatch {
  /** `TRUST_DOMAIN/ns/NAMESPACE/sa/ACCOUNT`, without `spiffe://`. */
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
  /** Where the request began: see agent/policy/authz/client-address.ts. */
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
    /** Of a verified token: claim b inside claim a is ["a", "b"]. `key`: as it was written. */
    | { readonly is: "claim"; readonly path: readonly string[]; readonly key: string };
  readonly values?: Patterns | undefined;
  readonly notValues?: Patterns | undefined;
}
