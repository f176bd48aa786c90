// AuthorizationPolicy at run time, to Istio's semantics: DENY first, then ALLOW; no ALLOW policy at all admits everybody.
// https://istio.io/latest/docs/reference/config/security/authorization-policy/ and, for opaque TCP,
// https://istio.io/latest/docs/tasks/security/authorization/authz-tcp/

import type {
  Authorization,
  AuthorizationRules,
  OperationMatch,
  OutsideRules,
} from "../authorization-rules.ts";
import { reaches } from "../listener-clients.ts";
import type { Caller, RequestView } from "../request-view.ts";
import type { Asked, ReachedPort } from "./attributes.ts";
import { type Action, isAnyOperation, ruleMiss } from "./clauses.ts";

export type Verdict =
  /** `policy`: the ALLOW policy that admitted; undefined when none applies to the workload. */
  | { readonly allowed: true; readonly policy?: string }
  /** `policy`: the DENY policy that matched, or the ALLOW policies that did not admit, joined by ", ". */
  | { readonly allowed: false; readonly policy: string; readonly reason: string };

const OPEN: Verdict = { allowed: true };

/** No policy applies: everything is allowed, nothing needs to be asked. */
export const isOpen = ({ deny, allow, outside }: Authorization): boolean =>
  deny.length === 0 && allow.length === 0 && outside === undefined;

/** Whether that authority is to be asked about it. */
export const isAskedAbout = ({ policies }: OutsideRules, asked: Asked): boolean =>
  policies.some((policy) => isFor(policy, asked) && holds(policy, asked, "deny"));

/** Some policy decides nothing, and what it says is wanted all the same. */
export const isWatched = ({ audit, dryRun }: Authorization): boolean =>
  audit !== undefined || dryRun !== undefined;

export const isAllowed = (authorization: Authorization, asked: Asked): boolean =>
  decide(authorization, asked).allowed;

/** Names of the AUDIT policies that match. As for DENY, rules are matched without their HTTP parts on an opaque connection. */
export const auditsOf = ({ audit = [] }: Authorization, asked: Asked): string[] =>
  audit
    .filter((policy) => isFor(policy, asked) && holds(policy, asked, "deny"))
    .map(({ policy }) => policy);

/** What the dry runs would change: the verdict if they were enforced, where it is another than the one that holds. */
export function dryRunVerdict(authorization: Authorization, asked: Asked): Verdict | undefined {
  const { dryRun, outside } = authorization;
  if (dryRun === undefined) return undefined;
  const verdict = decide(outside === undefined ? dryRun : { ...dryRun, outside }, asked);
  return verdict.allowed === isAllowed(authorization, asked) ? undefined : verdict;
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
export const asksServerName = ({ deny, allow }: Authorization): boolean =>
  [...deny, ...allow].some(({ rules }) =>
    rules.some(({ when }) => when.some(({ key }) => key.is === "connection.sni")),
  );

function decide(authorization: Authorization, asked: Asked): Verdict {
  const { deny, allow, outside } = authorization;
  if (outside !== undefined && asked.request === undefined) {
    const unasked = outside.find((rules) => isAskedAbout(rules, asked));
    if (unasked !== undefined) return refusedUnasked(unasked);
  }
  for (const policy of deny)
    if (isFor(policy, asked) && holds(policy, asked, "deny"))
      return { allowed: false, policy: policy.policy, reason: `denied by ${policy.policy}` };
  let isGuarded = false;
  for (const policy of allow) {
    if (!isFor(policy, asked)) continue;
    if (holds(policy, asked, "allow")) return { allowed: true, policy: policy.policy };
    isGuarded = true;
  }
  if (!isGuarded) return OPEN;
  const guarding = allow.filter((policy) => isFor(policy, asked));
  const names = guarding.map((policy) => policy.policy).join(", ");
  return { allowed: false, policy: names, reason: `not allowed by ${names}` };
}

const isFor = (policy: AuthorizationRules, { destination, request, serverName }: Asked): boolean =>
  reaches(policy, destination, request?.authority ?? serverName);

/** The policies that hold for such calls, whatever their rules say. */
export function authorizationFor(authorization: Authorization, asked: Asked): Authorization {
  const { deny, allow, outside, audit, dryRun } = authorization;
  const some = (policies: readonly AuthorizationRules[]): readonly AuthorizationRules[] =>
    policies.filter((policy) => isFor(policy, asked));
  return {
    deny: some(deny),
    allow: some(allow),
    outside: outside?.map((one) => ({ ...one, policies: some(one.policies) })),
    audit: audit && some(audit),
    dryRun: dryRun && authorizationFor(dryRun, asked),
  };
}

/** Only requests of HTTP wait for an answer, so what cannot be asked about is refused. */
function refusedUnasked({ authority, policies }: OutsideRules): Verdict {
  const policy = policies.map((one) => one.policy).join(", ");
  const reason = `${authority.name} is asked about HTTP alone, and this is none`;
  return { allowed: false, policy, reason };
}

function holds({ rules }: AuthorizationRules, asked: Asked, action: Action): boolean {
  for (const rule of rules) if (ruleMiss(rule, asked, action) === undefined) return true;
  return false;
}

/** For limits: whether the request is one of these operations. Undefined: a datagram, of which only ports are known. */
export const isOneOf = (
  operations: readonly OperationMatch[],
  caller: Caller,
  destination: ReachedPort,
  request: RequestView | undefined,
): boolean =>
  operations.length === 0 || isAnyOperation(operations, { caller, destination, request });
