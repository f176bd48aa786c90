// Enforces AuthorizationPolicy with Istio's semantics: DENY first, then ALLOW. Without any ALLOW
// policy, everything is allowed, except for users and partners: see sourcesFor().
// https://istio.io/latest/docs/reference/config/security/authorization-policy/
// For opaque TCP: https://istio.io/latest/docs/tasks/security/authorization/authz-tcp/

import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import {
  type Authorization,
  type ExtAuthzRules,
  isOpen,
  type OperationMatch,
} from "#agent/policy/authorization-rules.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import type { AuthzInput, ReachedPort } from "./attributes.ts";
import { isAnyOperation } from "./clauses.ts";
import { appliesTo, firstMatchingPolicy, matchingPolicies } from "./matching-policies.ts";
import { partnerOf } from "./partners.ts";
import { otherReadings } from "./readings.ts";

export type Verdict =
  /** `policy` is the ALLOW policy that matched. Undefined if none applies to the workload. */
  | { readonly allowed: true; readonly policy?: string }
  /**
   * `policy` is the DENY policy that matched, or the ALLOW policies that did not match, joined by
   * ", ".
   */
  | { readonly allowed: false; readonly policy: string; readonly reason: string };

const OPEN: Verdict = { allowed: true };
/** Stands for the policy in the denial of a user or a partner, if no ALLOW policy applies. */
export const NO_ALLOW_POLICY = "none";
const unnamed = (who: string): Verdict => ({
  allowed: false,
  policy: NO_ALLOW_POLICY,
  reason: `no ALLOW policy applies, and ${who} needs one that names it`,
});

function withoutAllowPolicy(call: Pick<AuthzInput, "caller" | "destination">): Verdict {
  if (isUserPrincipal(call.caller.identity)) return unnamed("a user");
  return partnerOf(call) === undefined ? OPEN : unnamed("a partner");
}

/** True for plaintext to a port that requires mTLS. */
export const violatesStrictMtls = (caller: Caller, port: InboundPort): boolean =>
  caller.identity === undefined && port.mtls === "strict";

/** True if one of the provider's CUSTOM policies matches the call. */
export const needsExtAuthz = ({ policies }: ExtAuthzRules, input: AuthzInput): boolean =>
  firstMatchingPolicy(policies, input, "deny") !== undefined ||
  otherReadings(input).some((other) => firstMatchingPolicy(policies, other, "deny"));

export const isAllowed = (authorization: Authorization, input: AuthzInput): boolean =>
  authorize(authorization, input).allowed;

/** Names of the AUDIT policies that match. As for DENY, rules are matched without their HTTP parts on an opaque connection. */
export function auditsOf({ audit = [] }: Authorization, input: AuthzInput): string[] {
  let matching = matchingPolicies(audit, input, "deny");
  for (const other of otherReadings(input))
    matching = [...new Set([...matching, ...matchingPolicies(audit, other, "deny")])];
  return matching.map(({ policy }) => policy);
}

/**
 * Returns the verdict with dry-run policies enforced, or undefined if it equals the actual verdict.
 */
export function dryRunVerdict(
  authorization: Authorization,
  input: AuthzInput,
): Verdict | undefined {
  const { dryRun, extAuthz } = authorization;
  if (dryRun === undefined) return undefined;
  const verdict = authorize(extAuthz === undefined ? dryRun : { ...dryRun, extAuthz }, input);
  return verdict.allowed === isAllowed(authorization, input) ? undefined : verdict;
}

export function authorizeRequest(
  authorization: Authorization,
  caller: Caller,
  destination: ReachedPort,
  request: RequestView,
  serverName?: string,
): Verdict {
  if (isOpen(authorization)) return withoutAllowPolicy({ caller, destination });
  return authorize(authorization, { caller, destination, request, serverName });
}

/**
 * Authorizes opaque TCP. An ALLOW rule with HTTP conditions never matches. A DENY rule is matched
 * without its HTTP conditions, so it denies more. Both fail closed.
 */
export function authorizeConnection(
  authorization: Authorization,
  caller: Caller,
  destination: ReachedPort,
  serverName?: string,
): Verdict {
  if (isOpen(authorization)) return withoutAllowPolicy({ caller, destination });
  return authorize(authorization, { caller, destination, request: undefined, serverName });
}

/**
 * True if some rule depends on the SNI. A connection with an unreadable ClientHello must then not
 * be treated as one without SNI.
 */
export const needsServerName = ({ deny, allow }: Authorization): boolean =>
  [...deny, ...allow].some(({ rules }) =>
    rules.some(({ when }) => when.some(({ key }) => key.is === "connection.sni")),
  );

/** Allows a call only if the policies allow each of its readings. */
function authorize(authorization: Authorization, input: AuthzInput): Verdict {
  const verdict = decide(authorization, input);
  if (!verdict.allowed) return verdict;
  const others = otherReadings(input);
  for (let i = 0; i < others.length; i++) {
    const other = decide(authorization, others[i] as AuthzInput);
    if (!other.allowed) return other;
  }
  return verdict;
}

/** Decides one reading. `findPolicy` is for a caller that has already matched the rules. */
export function decide(
  { deny, allow, extAuthz }: Authorization,
  input: AuthzInput,
  findPolicy = firstMatchingPolicy,
): Verdict {
  if (extAuthz !== undefined && input.request === undefined)
    for (const rules of extAuthz)
      if (findPolicy(rules.policies, input, "deny")) return deniedWithoutExtAuthz(rules);
  const denying = findPolicy(deny, input, "deny")?.policy;
  if (denying !== undefined)
    return { allowed: false, policy: denying, reason: `denied by ${denying}` };
  const allowing = findPolicy(allow, input, "allow")?.policy;
  if (allowing !== undefined) return { allowed: true, policy: allowing };
  return allow.length === 0 ? withoutAllowPolicy(input) : verdictWithoutMatch(allow, input);
}

function verdictWithoutMatch(allow: Authorization["allow"], input: AuthzInput): Verdict {
  const applicable = allow.filter((policy) => appliesTo(policy, input));
  if (applicable.length === 0) return withoutAllowPolicy(input);
  const names = applicable.map((policy) => policy.policy).join(", ");
  return { allowed: false, policy: names, reason: `not allowed by ${names}` };
}

/**
 * ext_authz works only for HTTP requests, so other traffic that a CUSTOM policy matches is denied.
 */
function deniedWithoutExtAuthz({ provider, policies }: ExtAuthzRules): Verdict {
  const policy = policies.map((one) => one.policy).join(", ");
  const reason = `ext_authz provider ${provider.name} checks only HTTP, and this traffic is not HTTP`;
  return { allowed: false, policy, reason };
}

/**
 * For rate limits: true if some reading of the request matches one of the operations. `request` is undefined for a
 * datagram, which matches only by port.
 */
export function matchesOperations(
  operations: readonly OperationMatch[],
  caller: Caller,
  destination: ReachedPort,
  request: RequestView | undefined,
): boolean {
  if (operations.length === 0) return true;
  const input = { caller, destination, request };
  if (isAnyOperation(operations, input, "deny")) return true;
  for (const other of otherReadings(input))
    if (isAnyOperation(operations, other, "deny")) return true;
  return false;
}
