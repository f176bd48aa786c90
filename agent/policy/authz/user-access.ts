// Decides whether a user's `meshctl port-forward` may have connections to a port. Requests and server
// names are unknown at that time, and the port's own checks authorize them later.
import type { Authorization, AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { headerReader, type RequestView } from "#agent/policy/request-view.ts";
import type { AuthzInput } from "./attributes.ts";
import type { Verdict } from "./authorize.ts";
import { whyDropped } from "./clauses.ts";
import {
  type Attribute,
  decideCase,
  evaluateAuthorization,
  type PartialCall,
} from "./partial-call.ts";
import { otherReadings } from "./readings.ts";

export type UserAccess =
  | Extract<Verdict, { allowed: false }>
  /** `conditions` has the conditions of each rule that may match, as text. */
  | { readonly allowed: true; readonly conditions: readonly string[] };

const ANY_REQUEST: RequestView = {
  method: "",
  path: "/",
  authority: "",
  scheme: "http",
  ...headerReader([]),
};
const NO_CONDITION = "";

/** Allows the call if the policies allow some request or connection of it. */
export function authorizeUser(
  authorization: Authorization,
  { protocol, isTls }: InboundPort,
  { caller, destination }: Pick<AuthzInput, "caller" | "destination">,
): UserAccess {
  const isHttp = protocol === "http";
  const isUnknown = ({ is }: Attribute): boolean => {
    if (is === "connection.sni") return isTls === true;
    if (is === "remote.ip") return isHttp && destination.trustedProxies !== undefined;
    return isHttp && !/^(?:source|destination)\./.test(is);
  };
  const call: PartialCall = {
    caller,
    destination,
    request: isHttp ? ANY_REQUEST : undefined,
    missing: (attribute) => (isUnknown(attribute) ? attribute.is : undefined),
  };
  const conditions = new Set<string>();
  for (const reading of [call, ...otherReadings(call)]) {
    const policies = evaluateAuthorization(authorization, reading);
    const verdict = decideCase(policies, reading, "best");
    if (!verdict.allowed) return withExpiry(verdict, authorization, reading);
    for (const { truth, unknownRules } of policies.allow)
      if (truth === true) conditions.add(NO_CONDITION);
      else for (const rule of unknownRules) conditions.add(conditionOf(rule));
  }
  return { allowed: true, conditions: [...conditions] };
}

const conditionOf = ({ to, when }: AuthorizationRule): string => JSON.stringify([to, when]);

/** True if a request that `before` allowed, and that may still run, might now be denied. */
export const isNarrower = (now: readonly string[], before: readonly string[]): boolean =>
  !now.includes(NO_CONDITION) && before.some((condition) => !now.includes(condition));

/** Adds to the reason that a policy which names the user has expired. */
function withExpiry(
  verdict: Extract<Verdict, { allowed: false }>,
  { allow }: Authorization,
  call: AuthzInput,
): UserAccess {
  for (const { policy, rules } of allow) {
    const expired = rules.find((rule) => whyDropped(rule, call, "allow") === "expired");
    if (expired === undefined) continue;
    const time = new Date(expired.expiresAtMs ?? 0).toISOString();
    return { ...verdict, reason: `${verdict.reason}; ${policy} expired at ${time}` };
  }
  return verdict;
}
