// A compiled OIDCAuthentication, and the requests to which it applies.
import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { isAnyOperation } from "#agent/policy/authz/clauses.ts";
import type { ClaimOutput } from "#agent/policy/jwt-rules.ts";
import { withoutHostPort } from "#agent/policy/lookup/selected-requests.ts";
import { isInScope, type PolicyScope } from "#agent/policy/policy-scope.ts";

declare module "../local-workload.ts" {
  interface FilterConfigs {
    /** The first that matches a request applies. */
    readonly oidc?: readonly OidcPolicy[] | undefined;
  }
}

/** Has no secret, because operators can read the snapshot. */
export interface OidcPolicy extends PolicyScope, ClaimOutput {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  /** Has at least one entry. */
  readonly to: readonly OperationMatch[];
  readonly issuer: string;
  readonly clientId: string;
  readonly credential: string;
  /** For the authorization request, with `scope`. */
  readonly parameters: { readonly [name: string]: string };
  readonly readsUserInfo: boolean;
  readonly allowsBearerTokens: boolean;
  readonly allowsUnverifiedEmail: boolean;
  readonly callbackPath: string;
  readonly logoutPath: string;
  readonly postLogoutUrl?: string | undefined;
  readonly lifetimeMs: number;
  readonly refreshIntervalMs: number;
  readonly graceMs: number;
}

/** Ignores the port in Host, as routes do. A client could otherwise add one to avoid the login. */
export function requiresLogin(
  policy: OidcPolicy,
  { caller, destination, request, reading }: AuthzInput,
): boolean {
  if (request === undefined || !isInScope(policy, destination, request.authority)) return false;
  return isAnyOperation(
    policy.to,
    { caller, destination, request: withoutHostPort(request), reading },
    "deny",
  );
}

/** True if some request to the same host and port requires the login. */
export function coversHost(policy: OidcPolicy, input: AuthzInput): boolean {
  const to = policy.to.map(({ paths, notPaths, methods, notMethods, ...others }) => others);
  return requiresLogin({ ...policy, to }, input);
}
