// AuthorizationPolicy at run time, to Istio's semantics: DENY first, then ALLOW; no ALLOW policy at all admits everybody.
// https://istio.io/latest/docs/reference/config/security/authorization-policy/ and, for opaque TCP,
// https://istio.io/latest/docs/tasks/security/authorization/authz-tcp/

import type {
  Authorization,
  AuthorizationRules,
  ExtAuthzRules,
  OperationMatch,
} from "../authorization-rules.ts";
import { isInScope } from "../policy-scope.ts";
import type { Caller, RequestView } from "../request-view.ts";
import type { AuthzInput, ReachedPort } from "./attributes.ts";
import { type Action, isAnyOperation, ruleMiss } from "./clauses.ts";

export type Verdict =
  /** `policy`: the ALLOW policy that admitted; undefined when none applies to the workload. */
  | { readonly allowed: true; readonly policy?: string }
  /** `policy`: the DENY policy that matched, or the ALLOW policies that did not admit, joined by ", ". */
  | { readonly allowed: false; readonly policy: string; readonly reason: string };

const OPEN: Verdict = { allowed: true };

/** No policy applies: everything is allowed, nothing needs to be asked. */
export const isOpen = ({ deny, allow, outside: extAuthz }: Authorization): boolean =>
  deny.length === 0 && allow.length === 0 && extAuthz === undefined;

/** Whether that authority is to be asked about it. */
export const needsExtAuthz = ({ policies }: ExtAuthzRules, input: AuthzInput): boolean =>
  policies.some((policy) => appliesTo(policy, input) && anyRuleMatches(policy, input, "deny"));

/** Some policy decides nothing, and what it says is wanted all the same. */
export const hasAuditOrDryRun = ({ audit, dryRun }: Authorization): boolean =>
  audit !== undefined || dryRun !== undefined;

export const isAllowed = (authorization: Authorization, input: AuthzInput): boolean =>
  decide(authorization, input).allowed;

/** Names of the AUDIT policies that match. As for DENY, rules are matched without their HTTP parts on an opaque connection. */
export const auditsOf = ({ audit = [] }: Authorization, input: AuthzInput): string[] =>
  audit
    .filter((policy) => appliesTo(policy, input) && anyRuleMatches(policy, input, "deny"))
    .map(({ policy }) => policy);

/** What the dry runs would change: the verdict if they were enforced, where it is another than the one that holds. */
export function dryRunVerdict(
  authorization: Authorization,
  input: AuthzInput,
): Verdict | undefined {
  const { dryRun, outside: extAuthz } = authorization;
  if (dryRun === undefined) return undefined;
  const verdict = decide(extAuthz === undefined ? dryRun : { ...dryRun, outside: extAuthz }, input);
  return verdict.allowed === isAllowed(authorization, input) ? undefined : verdict;
}

export function authorizeRequest(
  authorization: Authorization,
  caller: Caller,
  destination: ReachedPort,
  request: RequestView,
  serverName?: string,
): Verdict {
  if (isOpen(authorization)) return OPEN;
  return decide(authorization, { caller, destination, request, serverName });
}

/** For opaque TCP: an ALLOW rule that asks about HTTP never matches; a DENY rule is matched without its HTTP parts, and so
 *  denies more. Both fail closed. */
export function authorizeConnection(
  authorization: Authorization,
  caller: Caller,
  destination: ReachedPort,
  serverName?: string,
): Verdict {
  if (isOpen(authorization)) return OPEN;
  return decide(authorization, { caller, destination, request: undefined, serverName });
}

/** Some rule hangs on the ClientHello: a connection that has none that can be read must not pass for one that names nobody. */
export const needsServerName = ({ deny, allow }: Authorization): boolean =>
  [...deny, ...allow].some(({ rules }) =>
    rules.some(({ when }) => when.some(({ key }) => key.is === "connection.sni")),
  );

function decide(authorization: Authorization, input: AuthzInput): Verdict {
  const { deny, allow, outside: extAuthz } = authorization;
  if (extAuthz !== undefined && input.request === undefined) {
    const unchecked = extAuthz.find((rules) => needsExtAuthz(rules, input));
    if (unchecked !== undefined) return deniedWithoutExtAuthz(unchecked);
  }
  for (const policy of deny)
    if (appliesTo(policy, input) && anyRuleMatches(policy, input, "deny"))
      return { allowed: false, policy: policy.policy, reason: `denied by ${policy.policy}` };
  let hasAllowPolicy = false;
  for (const policy of allow) {
    if (!appliesTo(policy, input)) continue;
    if (anyRuleMatches(policy, input, "allow")) return { allowed: true, policy: policy.policy };
    hasAllowPolicy = true;
  }
  if (!hasAllowPolicy) return OPEN;
  const applicable = allow.filter((policy) => appliesTo(policy, input));
  const names = applicable.map((policy) => policy.policy).join(", ");
  return { allowed: false, policy: names, reason: `not allowed by ${names}` };
}

const appliesTo = (
  policy: AuthorizationRules,
  { destination, request, serverName }: AuthzInput,
): boolean => isInScope(policy, destination, request?.authority ?? serverName);

/** The policies that hold for such calls, whatever their rules say. */
export function authorizationFor(authorization: Authorization, input: AuthzInput): Authorization {
  const { deny, allow, outside: extAuthz, audit, dryRun } = authorization;
  const some = (policies: readonly AuthorizationRules[]): readonly AuthorizationRules[] =>
    policies.filter((policy) => appliesTo(policy, input));
  return {
    deny: some(deny),
    allow: some(allow),
    outside: extAuthz?.map((one) => ({ ...one, policies: some(one.policies) })),
    audit: audit && some(audit),
    dryRun: dryRun && authorizationFor(dryRun, input),
  };
}

/** Only requests of HTTP wait for an answer, so what cannot be asked about is refused. */
function deniedWithoutExtAuthz({ provider, policies }: ExtAuthzRules): Verdict {
  const policy = policies.map((one) => one.policy).join(", ");
  const reason = `${provider.name} is asked about HTTP alone, and this is none`;
  return { allowed: false, policy, reason };
}

function anyRuleMatches({ rules }: AuthorizationRules, input: AuthzInput, action: Action): boolean {
  for (const rule of rules) if (ruleMiss(rule, input, action) === undefined) return true;
  return false;
}

/** For limits: whether the request is one of these operations. Undefined: a datagram, of which only ports are known. */
export const matchesOperations = (
  operations: readonly OperationMatch[],
  caller: Caller,
  destination: ReachedPort,
  request: RequestView | undefined,
): boolean =>
  operations.length === 0 || isAnyOperation(operations, { caller, destination, request });
