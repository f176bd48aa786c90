// Explains the authorization of an inbound connection or request clause by clause, using the
// enforcement code (clauses.ts). The order is peer authentication, DENY, ALLOW, then rate limits.
// It is pure and total, and never runs on the data path.

import type { CallView, ExplainStep, Explanation } from "#agent/api/messages/decision.ts";
import { LISTED_POLICIES_MAX, LISTED_RULES_MAX } from "#agent/api/session/explain.ts";
import type { Authorization, AuthorizationRules } from "#agent/policy/authorization-rules.ts";
import { authorizationFor } from "#agent/policy/authz/authorize.ts";
import { type Action, barePath, operationMiss } from "#agent/policy/authz/clauses.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { InboundPort, RateLimit } from "#agent/policy/local-workload.ts";
import { rateText } from "#agent/policy/lookup/rate-limits.ts";
import {
  type CalledWorkload,
  type ExplainInput,
  type RuleOutcome,
  ruleOutcome,
} from "./explain-input.ts";
import { operationMisses, traceRule } from "./rule-trace.ts";
import { suggestEdits } from "./suggest-edit.ts";

export function explain(
  called: CalledWorkload,
  port: InboundPort,
  input: ExplainInput,
): Explanation {
  const authorization = authorizationFor(called.authorization, {
    ...input,
    destination: { ...input.destination, port: port.appPort },
  });
  const workload = { ...called, authorization };
  const { rateLimits = [] } = called;
  const peer = peerStep(port, input);
  const customPolicies = customPoliciesOf(authorization, input);
  const deniedByCustom =
    input.request === undefined ? customPolicies.map(({ evaluated }) => evaluated) : [];
  const deny = [
    ...deniedByCustom,
    ...authorization.deny.map((policy) => evaluate(policy, "deny", input)),
  ];
  const allow = authorization.allow.map((policy) => evaluate(policy, "allow", input));
  const { verdict, reason } = verdictOf(peer, deny, allow);
  const isAllowed = verdict === "allowed";
  const limits = isAllowed && input.request !== undefined ? rateLimits : [];
  const admit = isAllowed ? NO_CHANGE : suggestEdits(workload, port, input);
  const dryRuns = dryRunOf(authorization, input);
  const checkedByCustom =
    input.request === undefined ? [] : customPolicies.map(({ evaluated }) => evaluated);
  const evaluated = [
    ...checkedByCustom,
    ...audits(authorization, input),
    ...deny,
    ...allow,
    ...dryRuns,
  ];
  const policies = policySteps(evaluated, input);
  const listedLimits = limitSteps(limits, input).slice(0, LISTED_POLICIES_MAX);
  const omitted = evaluated.length - policies.length + limits.length - listedLimits.length;
  const by = (action: Action): EvaluatedPolicy[] => dryRuns.filter((one) => one.action === action);
  const would = verdictOf(peer, [...deny, ...by("deny")], [...allow, ...by("allow")]);
  const matchingCustom = customPolicies.filter(
    ({ evaluated: { outcome } }) => outcome !== "no_match",
  );
  const mayNeedProviderHeaders =
    !isAllowed &&
    peer.outcome !== "refuses" &&
    input.request !== undefined &&
    matchingCustom.length > 0;
  const notes = [
    ...admit.notes,
    // Several policies may use the same provider.
    ...new Set(matchingCustom.map(({ provider }) => extAuthzNote(provider, input))),
    ...(mayNeedProviderHeaders ? [PROVIDER_HEADERS_NOTE] : []),
    ...deny.flatMap(missingProviderNote),
    ...(would.verdict === verdict ? [] : [`if the dry runs were enforced: ${would.reason}`]),
    ...(omitted > 0 ? [`${omitted} further policies are not shown`] : []),
  ];
  return {
    verdict,
    reason,
    query: callView(workload, port, input),
    steps: [peer, ...policies, ...listedLimits],
    admit: admit.changes,
    notes,
  };
}

/**
 * Evaluates the CUSTOM policies. Only requests go to the provider. A connection that they match is
 * denied.
 */
const customPoliciesOf = ({ extAuthz = [] }: Authorization, input: ExplainInput) =>
  extAuthz.flatMap(({ provider, policies }) =>
    policies.map((policy) => ({
      provider,
      evaluated: evaluate(
        policy,
        "deny",
        input,
        input.request && `CUSTOM, checked by ${provider.name}`,
      ),
    })),
  );

function extAuthzNote({ name, failsOpen }: ExtAuthzProvider, { request }: ExplainInput): string {
  if (request === undefined)
    return `${name} checks only HTTP, so a connection that its policies match is denied`;
  const otherwise = failsOpen ? "it passes" : "it is refused";
  return `the ext_authz provider ${name} checks it first and may deny it; without a response ${otherwise}`;
}

const PROVIDER_HEADERS_NOTE =
  "DENY and ALLOW see the headers and the token that an ext_authz provider adds: simulate them with --header and --claim";

const missingProviderNote = ({ policy: { policy, lacks }, outcome }: EvaluatedPolicy): string[] =>
  lacks === undefined || outcome !== "refuses"
    ? []
    : [
        `${policy} names the ext_authz provider ${lacks}, which is unavailable: check extensionProviders in the MeshConfig`,
      ];

/** Evaluates the AUDIT policies, which never deny. */
const audits = ({ audit = [] }: Authorization, input: ExplainInput): EvaluatedPolicy[] =>
  audit.map((policy) => evaluate(policy, "deny", input, "AUDIT"));

/** Evaluates the dry-run policies. */
const dryRunOf = (
  { deny, allow, dryRun }: Authorization,
  input: ExplainInput,
): EvaluatedPolicy[] =>
  dryRun === undefined
    ? []
    : [
        ...dryRun.deny
          .filter(({ policy }) => !deny.some((one) => one.policy === policy))
          .map((policy) => evaluate(policy, "deny", input, "DENY as a dry run")),
        ...dryRun.allow
          .filter(({ policy }) => !allow.some((one) => one.policy === policy))
          .map((policy) => evaluate(policy, "allow", input, "ALLOW as a dry run")),
      ];

const NO_CHANGE = { changes: [], notes: [] };

export const callView = (
  workload: CalledWorkload,
  port: InboundPort,
  { caller, request, service, serverName }: ExplainInput,
): CallView => ({
  from: { identity: caller.identity, address: caller.address || undefined },
  to: {
    workload: `${workload.namespace}/${workload.name}`,
    identity: workload.identity,
    port: port.appPort,
    service,
    ...(serverName === undefined ? {} : { serverName }),
  },
  ...(request === undefined
    ? {}
    : {
        request: {
          method: request.method,
          path: barePath(request.path),
          host: request.authority,
        },
      }),
});

/** Maximum number of policies named in one sentence. */
const NAMED_MAX = 8;

/**
 * DENY first, then ALLOW. Without any ALLOW policy, the call is allowed. authorize.ts uses the same
 * order, and a test checks that they agree.
 */
function verdictOf(
  peer: ExplainStep,
  deny: readonly EvaluatedPolicy[],
  allow: readonly EvaluatedPolicy[],
): Pick<Explanation, "verdict" | "reason"> {
  if (peer.outcome === "refuses") {
    const by = peer.name === undefined ? "PeerAuthentication" : `PeerAuthentication ${peer.name}`;
    return { verdict: "denied", reason: `${by} is STRICT, and the client uses plaintext` };
  }
  const denies = deny.find(({ outcome }) => outcome === "refuses");
  if (denies !== undefined)
    return { verdict: "denied", reason: `${nameOf(denies)} denies it: ${matchOf(denies)}` };
  if (allow.length === 0)
    return {
      verdict: "allowed",
      reason: "no ALLOW policy applies to the workload, so all clients are allowed",
    };
  const allows = allow.find(({ outcome }) => outcome === "allows");
  if (allows !== undefined)
    return { verdict: "allowed", reason: `${nameOf(allows)} allows it: ${matchOf(allows)}` };
  return { verdict: "denied", reason: noneOf(allow.map(({ policy }) => policy.policy)) };
}

const nameOf = ({ policy }: EvaluatedPolicy): string => `AuthorizationPolicy ${policy.policy}`;
const matchOf = ({ outcomes }: EvaluatedPolicy): string =>
  `spec.rules[${outcomes.findIndex(({ is }) => is === "match")}] matches`;

function noneOf(names: readonly string[]): string {
  const more = names.length > NAMED_MAX ? ` and ${names.length - NAMED_MAX} more` : "";
  const named = `${names.slice(0, NAMED_MAX).join(", ")}${more}`;
  return names.length === 1
    ? `AuthorizationPolicy ${named} does not allow it: no rule matches`
    : `AuthorizationPolicies ${named} do not allow it: no rule matches`;
}

function peerStep({ mtls, mtlsBy }: InboundPort, { caller }: ExplainInput): ExplainStep {
  const isRefused = mtls === "strict" && caller.identity === undefined;
  return {
    kind: "PeerAuthentication",
    name: mtlsBy?.policy,
    says: mtls.toUpperCase(),
    outcome: isRefused ? "refuses" : "passes",
    rules: isRefused
      ? [
          {
            path: mtlsBy?.path ?? "spec.mtls.mode",
            outcome: "match",
            clauses: [{ path: "", has: ["STRICT"], omitted: 0, actual: "plaintext" }],
          },
        ]
      : [],
    rulesOmitted: 0,
  };
}

/** A policy with the outcome of each of its rules. */
interface EvaluatedPolicy {
  readonly policy: AuthorizationRules;
  readonly action: Action;
  readonly says: string;
  readonly outcomes: readonly RuleOutcome[];
  readonly outcome: ExplainStep["outcome"];
}

function evaluate(
  policy: AuthorizationRules,
  action: Action,
  input: ExplainInput,
  says: string = action.toUpperCase(),
): EvaluatedPolicy {
  const outcomes = policy.rules.map((rule) => ruleOutcome(rule, input, action));
  const has = (is: RuleOutcome["is"]): boolean => outcomes.some((one) => one.is === is);
  const decides = action === "deny" ? "refuses" : "allows";
  const outcome = has("match") ? decides : has("unknown") ? "unknown" : "no_match";
  return { policy, action, says, outcomes, outcome };
}

/**
 * Returns the steps in evaluation order. If there are too many to display, deciding policies and
 * matching rules get priority.
 */
function policySteps(evaluated: readonly EvaluatedPolicy[], input: ExplainInput): ExplainStep[] {
  const decided = evaluated.filter(({ outcome }) => outcome !== "no_match");
  const others = evaluated.filter(({ outcome }) => outcome === "no_match");
  const steps = new Map<EvaluatedPolicy, ExplainStep>();
  let rulesLeft = LISTED_RULES_MAX;
  for (const one of [...decided, ...others].slice(0, LISTED_POLICIES_MAX)) {
    const step = policyStep(one, input, rulesLeft);
    rulesLeft -= step.rules.length;
    steps.set(one, step);
  }
  return evaluated.flatMap((one) => steps.get(one) ?? []);
}

function policyStep(
  { policy, action, says, outcomes, outcome }: EvaluatedPolicy,
  input: ExplainInput,
  rulesMax: number,
): ExplainStep {
  const indices = [...outcomes.keys()];
  const isMatch = (i: number): boolean => outcomes[i]?.is === "match";
  const ordered = [...indices.filter(isMatch), ...indices.filter((i) => !isMatch(i))];
  const rules = ordered.slice(0, rulesMax).flatMap((i) => {
    const [rule, found] = [policy.rules[i], outcomes[i]];
    return rule && found ? traceRule(rule, `spec.rules[${i}]`, found, input, action) : [];
  });
  return {
    kind: "AuthorizationPolicy",
    name: policy.policy,
    says,
    // A policy that is not enforced lets everything pass.
    outcome: says === action.toUpperCase() || !isDecided(outcome) ? outcome : "passes",
    rules,
    rulesOmitted: outcomes.length - rules.length,
  };
}

const isDecided = (outcome: ExplainStep["outcome"]): boolean =>
  outcome === "refuses" || outcome === "allows";

/**
 * Reports which limits count the request. Remaining capacity is not checked, because that would
 * consume a token.
 */
const limitSteps = (limits: readonly RateLimit[], input: ExplainInput): ExplainStep[] =>
  limits
    .filter(({ outboundHosts }) => outboundHosts === undefined)
    .map((limit): ExplainStep => {
      const { name, to } = limit;
      const counts = to.length === 0 || to.some((one) => operationMiss(one, input) === undefined);
      const { policy, path } = limitPath(limits, name);
      return {
        kind: "RateLimit",
        name: policy,
        says: rateText(limit),
        outcome: counts ? "counts" : "no_match",
        rules: [
          {
            path,
            outcome: counts ? "match" : "no_match",
            clauses: counts ? [] : operationMisses(to, input),
          },
        ],
        rulesOmitted: 0,
      };
    });

/**
 * Finds a limit's path in its resource. `limits` has all limits of each applicable resource, in
 * their original order (rate-limits.ts).
 */
export function limitPath(
  limits: readonly Pick<RateLimit, "name">[],
  name: string,
): { readonly policy: string; readonly path: string } {
  const policy = name.slice(0, name.lastIndexOf(":"));
  const own = limits.filter((one) => one.name.startsWith(`${policy}:`));
  return { policy, path: `spec.limits[${own.findIndex((one) => one.name === name)}]` };
}
