// Compiles the RequestAuthentications that apply to a workload or to some of its calls. Their rules
// are combined.
// https://istio.io/latest/docs/reference/config/security/request_authentication/
import { milliseconds } from "#agent/api/schema/duration.ts";
import type {
  JwtRuleSpec,
  RequestAuthenticationSpec,
} from "#agent/api/security/request-authentication.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import {
  bareAudience,
  type ClaimOutput,
  type KeySource,
  type TokenLocation,
  type TokenRule,
} from "#agent/policy/jwt-rules.ts";
import { type PolicyTarget, policyScopeOf } from "./policy-targets.ts";

/**
 * Returns the rules in the order in which they are tried: by issuer, as in Istio, then by resource
 * name.
 */
export const compileTokenRules = (
  policies: readonly Rule<RequestAuthenticationSpec>[],
  workload: PolicyTarget,
  rootNamespace: string,
): TokenRule[] =>
  policies
    .flatMap((policy) => {
      const reach = policyScopeOf(policy, workload, rootNamespace);
      const { namespace, name, spec } = policy;
      const rules = reach === undefined ? [] : (spec.jwtRules ?? []);
      return rules.map((rule, i) => ({
        ...compileTokenRule(rule, `${namespace}/${name}`, `spec.jwtRules[${i}]`),
        ...reach,
      }));
    })
    .sort(byIssuer);

function byIssuer({ issuer: a = "" }: TokenRule, { issuer: b = "" }: TokenRule): number {
  return a < b ? -1 : a > b ? 1 : 0;
}

const SPACE_DELIMITED_CLAIMS = ["permission", "scope"];

export function compileTokenRule(rule: JwtRuleSpec, policy: string, path: string): TokenRule {
  const { issuer, audiences, forwardOriginalToken } = rule;
  return {
    policy,
    path,
    ...(issuer === undefined ? {} : { issuer }),
    ...(audiences === undefined ? {} : { audiences: audiences.map(bareAudience) }),
    keys: keySource(rule),
    from: locationsOf(rule),
    ...(rule.presence === "REQUIRED" ? { isRequired: true } : {}),
    ...(forwardOriginalToken === true ? { isForwarded: true } : {}),
    ...compileClaimOutput(rule),
  };
}

export function compileClaimOutput(
  rule: Pick<
    JwtRuleSpec,
    "outputClaimToHeaders" | "outputPayloadToHeader" | "spaceDelimitedClaims"
  >,
): ClaimOutput {
  const { outputPayloadToHeader } = rule;
  const claimHeaders = rule.outputClaimToHeaders?.map(({ header, claim }) => ({
    header: header.toLowerCase(),
    claim: claim.split("."),
  }));
  return {
    ...(outputPayloadToHeader === undefined
      ? {}
      : { payloadHeader: outputPayloadToHeader.toLowerCase() }),
    ...(claimHeaders === undefined ? {} : { claimHeaders }),
    spaceDelimitedClaims: [
      ...new Set([...SPACE_DELIMITED_CLAIMS, ...(rule.spaceDelimitedClaims ?? [])]),
    ],
  };
}

/** Istio's default. */
const KEYS_TIMEOUT_MS = 5_000;

function keySource({ issuer = "", jwks, jwksUri, jwks_uri, timeout }: JwtRuleSpec): KeySource {
  if (jwks !== undefined) return { is: "inline", keySet: jwks };
  const timeoutMs = milliseconds(timeout, KEYS_TIMEOUT_MS);
  // OpenID Connect Discovery 1.0, 4.1.
  const discovery = `${issuer.replace(/\/$/, "")}/.well-known/openid-configuration`;
  return { is: "url", url: jwksUri ?? jwks_uri ?? discovery, timeoutMs };
}

/** The URLs from which the resource's rules fetch keys. */
export const keyUrlsOf = ({ jwtRules = [] }: RequestAuthenticationSpec): readonly string[] =>
  jwtRules.map(keySource).flatMap((source) => (source.is === "url" ? source.url : []));

function locationsOf({ fromHeaders, fromParams, fromCookies }: JwtRuleSpec): TokenLocation[] {
  if ((fromHeaders ?? fromParams ?? fromCookies) === undefined)
    return [
      { is: "header", name: "authorization", prefix: "bearer " },
      { is: "param", name: "access_token" },
    ];
  return [
    ...(fromHeaders ?? []).map(({ name, prefix = "" }) => {
      return { is: "header", name: name.toLowerCase(), prefix: prefix.toLowerCase() } as const;
    }),
    ...(fromParams ?? []).map((name) => ({ is: "param", name }) as const),
    ...(fromCookies ?? []).map((name) => ({ is: "cookie", name }) as const),
  ];
}
