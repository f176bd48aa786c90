// The input of an explanation. A recorded call has only the headers and claims that the policies of
// its time read, and lacks values that were too long or looked like secrets.

import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import type { ReachedPort } from "#agent/policy/authz/attributes.ts";
import { AUTHORITY, conditionValue } from "#agent/policy/authz/clauses.ts";
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import type { KeptOutBy } from "#agent/policy/authz/kept-out.ts";
import type { Attribute, PartialCall } from "#agent/policy/authz/partial-call.ts";
import { claimName } from "#agent/policy/authz/recorded-claims.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { barePath } from "#agent/policy/request-view.ts";

/** The called workload, as compiled. */
export type CalledWorkload = Pick<
  LocalWorkload,
  | "name"
  | "namespace"
  | "identity"
  | "labels"
  | "authorization"
  | "rateLimits"
  | "oidc"
  | "tokenRules"
>;

export interface ExplainInput extends PartialCall {
  /** Canonical host of the target service. */
  readonly service?: string | undefined;
  /** The barrier that kept out a recorded call to which no ALLOW policy applied. */
  readonly keptOutBy?: KeptOutBy | undefined;
  /** Offer a new ALLOW rule for this call alone, rather than the smallest edit, which may admit a rule's other callers too. */
  readonly wantsOwnRule?: boolean | undefined;
}

export const PATH = ":path";

type Recorded = Pick<NonNullable<DecisionRecord["request"]>, "inspected" | "notRecorded">;

/** Names the attribute if the record lacks it. */
export function findUnrecorded(
  attribute: Attribute,
  { inspected = [], notRecorded }: Recorded,
  { trustedProxies }: ReachedPort,
): string | undefined {
  const check = (name: string, text = name): string | undefined => {
    const isInspected = name === PATH || name === AUTHORITY || inspected.includes(name);
    return isInspected && !notRecorded.includes(name) ? undefined : text;
  };
  switch (attribute.is) {
    case "path":
      return check(PATH, "the path");
    case "header":
      return check(attribute.name, `the header ${attribute.name}`);
    case "remote.ip":
      return trustedProxies ? check(FORWARDED_FOR, `the header ${FORWARDED_FOR}`) : undefined;
    case "claim":
      return check(claimName(attribute.path));
    case "request.auth.principal":
      return check(claimName(["iss"])) ?? check(claimName(["sub"]));
    default:
      return undefined;
  }
}

/** Undefined: the call has no such value. */
export function attributeValue(attribute: Attribute, input: ExplainInput): string | undefined {
  if (attribute.is === "method") return input.request?.method;
  if (attribute.is === "path")
    return input.request && barePath((input.reading ?? input.request).path);
  return conditionValue(attribute, input);
}
