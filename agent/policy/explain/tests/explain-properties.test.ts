// Property tests: for any policies and call, the explanation matches enforcement, and its suggested
// edits admit the call.

import { describe, expect, test } from "bun:test";
import fc from "fast-check";
import type { ExplainStep } from "#agent/api/messages/decision.ts";
import { checkResource } from "#agent/api/parse-resource.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { dryRunVerdict } from "#agent/policy/authz/authorize.ts";
import { type Action, AUTHORITY, ruleMatches } from "#agent/policy/authz/clauses.ts";
import { ruleTruth } from "#agent/policy/authz/partial-call.ts";
import { explain } from "#agent/policy/explain/explain.ts";
import {
  type CalledWorkload,
  type ExplainInput,
  PATH,
} from "#agent/policy/explain/explain-input.ts";
import { outcomeOf } from "#agent/policy/explain/rule-trace.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import { propertyRuns, sampleSize } from "#test/support/base/full-tier.ts";
import {
  anyRequest,
  CURL,
  caller,
  compiled,
  engineDecision,
  explainQuery,
  OPAQUE,
  PAGE,
  PLAINTEXT_CLIENT,
  PORT,
  type Policies,
  policies,
  workloadWith,
} from "#test/support/policy/policy-calls.ts";
import { edited } from "#test/support/policy/policy-edit.ts";

/** Evaluates one rule alone, as the only rule of an ALLOW or DENY policy. */
function matchesAlone(
  workload: CalledWorkload,
  step: ExplainStep,
  path: string,
  call: ExplainInput,
): boolean {
  const { deny, allow, extAuthz = [], audit = [], dryRun } = workload.authorization;
  const isAllow = step.setting.startsWith("ALLOW");
  const all = isAllow
    ? [...allow, ...(dryRun?.allow ?? [])]
    : [...extAuthz.flatMap(({ policies }) => policies), ...deny, ...audit, ...(dryRun?.deny ?? [])];
  const policy = all.find((one) => one.policy === step.name);
  const rule = policy?.rules[Number(/\d+/.exec(path)?.[0])];
  if (rule === undefined) throw new Error(`${step.name} has no ${path}`);
  const alone = [{ policy: "alone", rules: [rule] }];
  const only = isAllow ? { deny: [], allow: alone } : { deny: alone, allow: [] };
  return engineDecision(only, call).allowed === isAllow;
}

const isAboutExtAuthz = (note: string): boolean =>
  / (checks it first|checks only HTTP,|names the ext_authz provider|that an ext_authz provider) /.test(
    note,
  );
const isAboutDryRuns = (note: string): boolean => note.startsWith("if the dry runs were enforced");

function checkRules(workload: CalledWorkload, step: ExplainStep, call: ExplainInput): void {
  for (const { path, outcome, clauses } of step.rules) {
    const matches = matchesAlone(workload, step, path, call);
    expect([step.name, path, outcome]).toEqual([step.name, path, matches ? "match" : "no_match"]);
    expect(clauses.length > 0).toBe(!matches);
  }
}

describe("for any policies and call", () => {
  test("the explained verdict equals the enforced one, overall and for each rule", () => {
    const seen = { allowed: 0, denied: 0, unknown: 0, changed: 0, extAuthz: 0 };
    const holds = (specs: Policies, peer: Caller, view: RequestView | typeof OPAQUE) => {
      const [workload, call] = [workloadWith(specs), explainQuery(peer, view)];
      const found = explain(workload, PORT, call);
      seen[found.verdict]++;
      const { allowed } = engineDecision(workload.authorization, call);
      expect(found.verdict).toBe(allowed ? "allowed" : "denied");
      const isChanged = dryRunVerdict(workload.authorization, call) !== undefined;
      expect(found.notes.some(isAboutDryRuns)).toBe(isChanged);
      if (isChanged) seen.changed++;
      if (found.notes.some(isAboutExtAuthz)) seen.extAuthz++;
      for (const step of found.steps.slice(1)) checkRules(workload, step, call);
    };
    fc.assert(fc.property(policies, caller, anyRequest, holds), propertyRuns(3_000));
    expect(Math.min(seen.allowed, seen.denied)).toBeGreaterThan(sampleSize(200));
    expect(seen.changed).toBeGreaterThan(sampleSize(100));
    expect(seen.extAuthz).toBeGreaterThan(sampleSize(30));
  });

  test("suggested edits are valid and admit the call, and narrow ones admit no other caller", () => {
    const seen = { edited: 0, narrow: 0 };
    const holds = (
      specs: Policies,
      peer: Caller,
      view: RequestView | typeof OPAQUE,
      other: RequestView | typeof OPAQUE,
    ) => {
      const [workload, call] = [workloadWith(specs), explainQuery(peer, view)];
      const { verdict, admit, notes } = explain(workload, PORT, call);
      // An allowed call has no edits or notes. A denied call has an edit, or a note on why there is
      // none.
      const others = notes.filter((note) => !isAboutDryRuns(note) && !isAboutExtAuthz(note));
      expect(admit.length + others.length > 0).toBe(verdict === "denied");
      if (admit.length === 0) return;
      seen.edited++;
      const after = afterChanges(specs, admit);
      const valid = Object.entries(after).filter(
        ([name]) => problemsOf(specs[name] ?? {}).length === 0,
      );
      expect(valid.flatMap(([, spec]) => problemsOf(spec))).toEqual([]);
      expect(engineDecision(compiled(after), call).allowed).toBe(true);
      if (admit.some(({ widens }) => widens !== undefined)) return;
      seen.narrow++;
      for (const otherPeer of [PAGE, CURL, PLAINTEXT_CLIENT].filter((one) => one !== peer)) {
        const theirs = explainQuery(otherPeer, other);
        const before = engineDecision(workload.authorization, theirs).allowed;
        expect(engineDecision(compiled(after), theirs).allowed).toBe(before);
      }
    };
    fc.assert(fc.property(policies, caller, anyRequest, anyRequest, holds), propertyRuns(4_500));
    expect(seen.edited).toBeGreaterThan(sampleSize(500));
    expect(seen.narrow).toBeGreaterThan(sampleSize(100));
  });
});

test("with some values withheld, the verdict and each rule's outcome are either correct or unknown", () => {
  const seen = { unknown: 0, known: 0 };
  const holds = (
    specs: Policies,
    peer: Caller,
    view: RequestView | typeof OPAQUE,
    notRecorded: readonly string[],
  ) => {
    const withheld = explainQuery(peer, hidden(view, notRecorded), notRecorded);
    const workload = workloadWith(specs);
    const { verdict, admit } = explain(workload, PORT, withheld);
    const { allowed } = engineDecision(workload.authorization, explainQuery(peer, view));
    expect(verdict).not.toBe(allowed ? "denied" : "allowed");
    if (admit.length > 0)
      expect(
        engineDecision(compiled(afterChanges(specs, admit)), explainQuery(peer, view)).allowed,
      ).toBe(true);
    for (const [rule, action] of rulesOf(specs)) {
      const is = outcomeOf(ruleTruth(rule, withheld, action));
      seen[is === "unknown" ? "unknown" : "known"]++;
      if (is === "unknown") continue;
      const isTrue = ruleMatches(rule, explainQuery(peer, view), action);
      expect(is).toBe(isTrue ? "match" : "no_match");
    }
  };
  const names = fc.subarray([PATH, AUTHORITY, "x-team", "x-forwarded-for"], { minLength: 1 });
  fc.assert(fc.property(policies, caller, anyRequest, names, holds), propertyRuns(3_000));
  expect(Math.min(seen.known, seen.unknown)).toBeGreaterThan(sampleSize(20));
});

function rulesOf(specs: Policies): (readonly [AuthorizationRule, Action])[] {
  const { deny, allow } = workloadWith(specs).authorization;
  return [
    ...deny.flatMap(({ rules }) => rules.map((rule) => [rule, "deny"] as const)),
    ...allow.flatMap(({ rules }) => rules.map((rule) => [rule, "allow"] as const)),
  ];
}

/** Returns the request as a record would store it, with values truncated or absent. */
const hidden = (
  view: RequestView | typeof OPAQUE,
  notRecorded: readonly string[],
): RequestView | typeof OPAQUE =>
  view === OPAQUE
    ? OPAQUE
    : {
        ...view,
        path: notRecorded.includes(PATH) ? view.path.slice(0, 3) : view.path,
        authority: notRecorded.includes(AUTHORITY) ? view.authority.slice(0, 2) : view.authority,
        header: (name) => (notRecorded.includes(name) ? undefined : view.header(name)),
        headerValues: (name) => (notRecorded.includes(name) ? [] : view.headerValues(name)),
      };

function afterChanges(specs: Policies, changes: ReturnType<typeof explain>["admit"]): Policies {
  const after: Policies = { ...specs };
  for (const change of changes) {
    const resource = edited({ spec: after[change.name] }, change) as {
      spec: AuthorizationPolicySpec;
    };
    after[change.name] = resource.spec;
  }
  return after;
}

const problemsOf = (spec: AuthorizationPolicySpec) =>
  checkResource({
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name: "p", namespace: "default" },
    spec,
  }).problems.map(({ path, reason }) => `${path} ${reason}`);
