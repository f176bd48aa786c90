// Explains the authorization of an inbound connection or request clause by clause, using the
// enforcement code (partial-call.ts). The order is peer authentication, DENY, ALLOW, then limits.
// It is pure and total, and never runs on the data path.

import type { CallView, ExplainStep, Explanation } from "#agent/api/messages/decision.ts";
import { LISTED_POLICIES_MAX, LISTED_RULES_MAX } from "#agent/api/session/explain.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { NO_ALLOW_POLICY, violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import type { Action } from "#agent/policy/authz/clauses.ts";
import { KEPT_OUT } from "#agent/policy/authz/kept-out.ts";
import {
  anyMatches,
  decideCase,
  type EvaluatedPolicies,
  type EvaluatedPolicy,
  evaluateAuthorization,
  evaluatePolicies,
  findUnknown,
  ruleTruth,
} from "#agent/policy/authz/partial-call.ts";
import { otherReadings } from "#agent/policy/authz/readings.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { InboundPort, RateLimit } from "#agent/policy/local-workload.ts";
import { isStrictByAddress } from "#agent/policy/local-workload.ts";
import { rateText } from "#agent/policy/lookup/rate-limits.ts";
import { requiresLogin } from "#agent/policy/oidc/policy.ts";
import { isInScope } from "#agent/policy/policy-scope.ts";
import { barePath } from "#agent/policy/request-view.ts";
import type { CalledWorkload, ExplainInput } from "./explain-input.ts";
import { outcomeOf, traceRule } from "./rule-trace.ts";
import { suggestEdits } from "./suggest-edit.ts";

/** Explains the first reading of the call that the policies deny, or else the call as it was sent. */
export function explain(
  workload: CalledWorkload,
  port: InboundPort,
  sent: ExplainInput,
): Explanation {
  const asSent = explainReading(workload, port, sent);
  if (asSent.verdict === "denied") return asSent;
  const findDenied = (which: "best" | "worst") =>
    otherReadings(sent).find(
      (other) =>
        !decideCase(evaluateAuthorization(workload.authorization, other), other, which).allowed,
    );
  const denied =
    findDenied("best") ?? (asSent.verdict === "allowed" ? findDenied("worst") : undefined);
  if (denied === undefined) return asSent;
  const explanation = explainReading(workload, port, denied);
  const note =
    denied.reading === undefined
      ? `the policies of ${denied.destination.onlyTarget || "the whole workload"} must allow it without those of other targets`
      : `an app may read the path as ${denied.reading.path}, so the policies must allow that too`;
  // An edit for one reading may not admit the others.
  return { ...explanation, admit: [], notes: [note, ...explanation.notes] };
}

function explainReading(
  workload: CalledWorkload,
  port: InboundPort,
  input: ExplainInput,
): Explanation {
  const { authorization, rateLimits = [] } = workload;
  const { dryRun, extAuthz, audit = [] } = authorization;
  const isRequest = input.request !== undefined;
  const peer = peerStep(port, input);
  const enforced = evaluateAuthorization(authorization, input);
  const withDryRuns =
    dryRun === undefined ? enforced : evaluateAuthorization({ ...dryRun, extAuthz }, input);
  const tokenDenial = peer.outcome === "denies" ? undefined : missingToken(workload, input);
  const { verdict, reason } = tokenDenial ?? describeVerdict(peer, enforced, input);
  const would = tokenDenial ?? (dryRun && describeVerdict(peer, withDryRuns, input));
  const dryRuns = (action: Action): EvaluatedPolicy[] => {
    const names = new Set(authorization[action].map(({ policy }) => policy));
    return withDryRuns[action].filter(({ policy }) => !names.has(policy.policy));
  };
  const listed = [
    // Only requests go to the provider. A connection that a CUSTOM policy matches is denied.
    ...enforced.extAuthz.flatMap(({ provider, policies }) =>
      list(policies, "deny", isRequest ? `CUSTOM, checked by ${provider.name}` : undefined),
    ),
    ...list(evaluatePolicies(audit, input, "deny"), "deny", "AUDIT"),
    ...list(enforced.deny, "deny"),
    ...list(enforced.allow, "allow"),
    ...list(dryRuns("deny"), "deny", "DENY as a dry run"),
    ...list(dryRuns("allow"), "allow", "ALLOW as a dry run"),
  ];
  const policies = policySteps(listed, input);
  const limits = verdict !== "denied" && isRequest ? rateLimits : [];
  const listedLimits = limitSteps(limits, input).slice(0, LISTED_POLICIES_MAX);
  const omitted = listed.length - policies.length + limits.length - listedLimits.length;
  const admit = verdict === "allowed" ? NO_CHANGE : suggestEdits(workload, enforced, port, input);
  const checks = enforced.extAuthz.filter((check) => anyMatches(check.policies) !== false);
  const mayNeedProviderHeaders =
    verdict !== "allowed" && peer.outcome !== "denies" && isRequest && checks.length > 0;
  const login = workload.oidc?.find((policy) => requiresLogin(policy, input));
  const notes = [
    ...admit.notes,
    ...(login
      ? [`OIDCAuthentication ${login.name} requires a login first: simulate its user with --claim`]
      : []),
    ...checks.map(({ provider }) => extAuthzNote(provider, input)),
    ...(mayNeedProviderHeaders ? [PROVIDER_HEADERS_NOTE] : []),
    ...enforced.deny.flatMap(missingProviderNote),
    ...(would && would.verdict !== verdict
      ? [`if the dry runs were enforced: ${would.reason}`]
      : []),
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

/** The denial of a simulated request without an end user. A recorded request may lack its claims. */
function missingToken({ tokenRules = [] }: CalledWorkload, input: ExplainInput) {
  const { request, destination } = input;
  if (request === undefined || (request.user ?? input.missing) !== undefined) return undefined;
  const rule = tokenRules.find(
    (rule) => rule.isRequired && isInScope(rule, destination, request.authority),
  );
  const isPreflight =
    request.method === "OPTIONS" &&
    ["origin", "access-control-request-method"].every((name) => request.header(name));
  if (rule === undefined || isPreflight) return undefined;
  const reason = `RequestAuthentication ${rule.policy} requires a token at ${rule.path}, and the request has none`;
  return { verdict: "denied", reason } as const;
}

/** The login and the ext_authz provider that may reject a call which the policies allow. */
export function furtherChecks({ oidc, authorization }: CalledWorkload, sent: ExplainInput) {
  const readings = [sent, ...otherReadings(sent)];
  return {
    login: oidc?.find((policy) => readings.some((one) => requiresLogin(policy, one))),
    provider: readings
      .flatMap((one) => evaluateAuthorization(authorization, one).extAuthz)
      .find(({ policies }) => anyMatches(policies) !== false)?.provider,
  };
}

function extAuthzNote({ name, failsOpen }: ExtAuthzProvider, { request }: ExplainInput): string {
  if (request === undefined)
    return `${name} checks only HTTP, so a connection that its policies match is denied`;
  const otherwise = failsOpen ? "it passes" : "it is refused";
  return `the ext_authz provider ${name} checks it first and may deny it; without a response ${otherwise}`;
}

const PROVIDER_HEADERS_NOTE =
  "DENY and ALLOW see the headers and the token that an ext_authz provider adds: simulate them with --header and --claim";

const missingProviderNote = ({ policy: { policy, lacks }, truth }: EvaluatedPolicy): string[] =>
  lacks === undefined || truth !== true
    ? []
    : [
        `${policy} names the ext_authz provider ${lacks}, which is unavailable: check extensionProviders in the MeshConfig`,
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

function describeVerdict(
  peer: ExplainStep,
  policies: EvaluatedPolicies,
  input: ExplainInput,
): Pick<Explanation, "verdict" | "reason"> {
  if (peer.outcome === "denies") {
    const by = peer.name === undefined ? "PeerAuthentication" : `PeerAuthentication ${peer.name}`;
    return { verdict: "denied", reason: `${by} is STRICT, and the client uses plaintext` };
  }
  const best = decideCase(policies, input, "best");
  const decided = best.allowed ? decideCase(policies, input, "worst") : best;
  if (decided.allowed !== best.allowed) {
    const reason = `the verdict depends on ${findUnknown(policies)}, which was not recorded`;
    return { verdict: "unknown", reason };
  }
  const verdict = decided.allowed ? "allowed" : "denied";
  if (decided.policy === undefined && input.keptOutBy !== undefined)
    return { verdict: "denied", reason: KEPT_OUT[input.keptOutBy] };
  if (decided.policy === undefined)
    return { verdict, reason: "no DENY policy matches, and no ALLOW policy applies" };
  if (!decided.allowed && decided.policy === NO_ALLOW_POLICY)
    return { verdict, reason: decided.reason };
  const names = new Set(decided.policy.split(", "));
  const action = decided.allowed ? "allow" : "deny";
  const matched = [
    ...policies[action],
    ...policies.extAuthz.flatMap((check) => check.policies),
  ].find(({ policy, truth }) => truth === true && names.has(policy.policy))?.policy;
  if (matched === undefined) return { verdict, reason: noneOf([...names]) };
  const at = matched.rules.findIndex((rule) => ruleTruth(rule, input, action) === true);
  const reason = `AuthorizationPolicy ${matched.policy} ${EFFECTS[action]} it: spec.rules[${at}] matches`;
  return { verdict, reason };
}

const EFFECTS = { allow: "allows", deny: "denies" } as const;

function noneOf(names: readonly string[]): string {
  const named = formatList(names, NAMED_MAX);
  return names.length === 1
    ? `AuthorizationPolicy ${named} does not allow it: no rule matches`
    : `AuthorizationPolicies ${named} do not allow it: no rule matches`;
}

function peerStep(port: InboundPort, { caller }: ExplainInput): ExplainStep {
  const { mtls, mtlsBy } = port;
  const isDenied = violatesStrictMtls(caller, port);
  return {
    kind: "PeerAuthentication",
    name: isStrictByAddress(port) ? "(the default of address: loopback)" : mtlsBy?.policy,
    setting: mtls.toUpperCase(),
    outcome: isDenied ? "denies" : "passes",
    rules: isDenied
      ? [
          {
            path: mtlsBy?.path ?? "spec.mtls.mode",
            outcome: "match",
            clauses: [{ path: "", patterns: ["STRICT"], omitted: 0, actual: "no mTLS" }],
          },
        ]
      : [],
    rulesOmitted: 0,
  };
}

/** `label` describes a policy that does not decide, such as AUDIT. */
const list = (policies: readonly EvaluatedPolicy[], action: Action, label?: string) =>
  policies.map((evaluated) => ({ ...evaluated, action, label }));
type ListedPolicy = ReturnType<typeof list>[number];

/**
 * Returns the steps in evaluation order. If there are too many to display, deciding policies and
 * matching rules get priority.
 */
function policySteps(listed: readonly ListedPolicy[], input: ExplainInput): ExplainStep[] {
  const decided = listed.filter(({ truth }) => truth !== false);
  const others = listed.filter(({ truth }) => truth === false);
  const steps = new Map<ListedPolicy, ExplainStep>();
  let rulesLeft = LISTED_RULES_MAX;
  for (const policy of [...decided, ...others].slice(0, LISTED_POLICIES_MAX)) {
    const step = policyStep(policy, input, rulesLeft);
    rulesLeft -= step.rules.length;
    steps.set(policy, step);
  }
  return listed.flatMap((policy) => steps.get(policy) ?? []);
}

function policyStep(
  { policy, truth, action, label }: ListedPolicy,
  input: ExplainInput,
  rulesMax: number,
): ExplainStep {
  const { matching = [], others = [] } = Object.groupBy(policy.rules.entries(), ([, rule]) =>
    truth !== false && ruleTruth(rule, input, action) === true ? "matching" : "others",
  );
  const rules = [...matching, ...others]
    .slice(0, rulesMax)
    .map(([i, rule]) => traceRule(rule, `spec.rules[${i}]`, input, action));
  const outcome = outcomeOf(truth);
  const effect = label === undefined ? EFFECTS[action] : "passes";
  return {
    kind: "AuthorizationPolicy",
    name: policy.policy,
    setting: label ?? action.toUpperCase(),
    outcome: outcome === "match" ? effect : outcome,
    rules,
    rulesOmitted: policy.rules.length - rules.length,
  };
}

/**
 * Reports which limits count the request. Remaining capacity is not checked, because that would
 * consume a token.
 */
const limitSteps = (limits: readonly RateLimit[], input: ExplainInput): ExplainStep[] =>
  limits
    .filter(({ outboundHosts }) => outboundHosts === undefined)
    .map((limit): ExplainStep => {
      const { policy, path } = limitPath(limits, limit.name);
      const rule = traceRule(
        { from: [], to: limit.to, when: limit.when ?? [] },
        path,
        input,
        "deny",
      );
      return {
        kind: "RateLimit",
        name: policy,
        setting: rateText(limit),
        outcome: rule.outcome === "match" ? "counts" : rule.outcome,
        rules: [rule],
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
