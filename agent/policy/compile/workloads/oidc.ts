// Compiles the OIDCAuthentications of a workload.

import type { OidcAuthenticationSpec } from "#agent/api/ironmesh/oidc-authentication.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { OIDC_PATHS } from "#agent/api/session/oidc.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { type Policy, type PolicyTarget, policyScopeOf } from "./policy-targets.ts";
import { compileClaimOutput } from "./request-authentication.ts";
import { compileSelection } from "./selected-policies.ts";

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;

/**
 * Like policyScopeOf(), but a selector never leaves its namespace. A tenant's labels could otherwise
 * bring the client secret to its host.
 */
export const oidcScopeOf = (policy: Policy, target: PolicyTarget): PolicyScope | undefined =>
  policy.spec.targetRefs === undefined && policy.namespace !== target.namespace
    ? undefined
    : policyScopeOf(policy, target, ROOT_NAMESPACE);

export function compileOidc(inputs: FilterInputs): OidcPolicy[] | undefined {
  const { sources, target } = inputs;
  const policies = sources.OIDCAuthentication.flatMap((resource) => {
    const scope = oidcScopeOf(resource, target);
    return scope === undefined ? [] : { ...compilePolicy(resource, inputs), ...scope };
  });
  return policies.length === 0 ? undefined : policies;
}

function compilePolicy(
  { namespace, name, spec }: Rule<OidcAuthenticationSpec>,
  inputs: FilterInputs,
): OidcPolicy {
  const {
    to = [{ operation: {} }],
    scopes = ["email", "profile"],
    authorizationParams = [],
    session,
  } = spec;
  return {
    name: `${namespace}/${name}`,
    to: compileSelection(to, inputs),
    issuer: spec.issuer,
    clientId: spec.clientId,
    credential: spec.credentialName,
    parameters: {
      ...Object.fromEntries(authorizationParams.map((param) => [param.name, param.value])),
      scope: [...new Set(["openid", ...scopes])].join(" "),
    },
    readsUserInfo: spec.userInfo ?? true,
    allowsBearerTokens: spec.allowBearerTokens ?? false,
    allowsUnverifiedEmail: spec.allowUnverifiedEmail ?? false,
    callbackPath: spec.callbackPath ?? OIDC_PATHS.callback,
    logoutPath: spec.logoutPath ?? OIDC_PATHS.logout,
    postLogoutUrl: spec.postLogoutRedirectUri,
    lifetimeMs: milliseconds(session?.lifetime, 12 * HOUR_MS),
    refreshIntervalMs: milliseconds(session?.refreshInterval, 5 * MINUTE_MS),
    graceMs: milliseconds(session?.gracePeriod, HOUR_MS),
    ...compileClaimOutput(spec),
  };
}
