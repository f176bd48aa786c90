// The Rollout state machine. Pure: computes the next status from the spec, the current status, the
// request counts and the time.

import type { RolloutSpec } from "#agent/api/ironmesh/rollout.ts";
import type { RolloutAction, RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import { latencyText } from "#agent/api/operator/latency-text.ts";
import { canonicalJson, readRollout, refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { rolloutStatusOf } from "#agent/api/schema/document.ts";
import { parseDuration } from "#agent/api/schema/duration.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { DEFAULT_CRITERIA } from "#agent/contracts/health/compare-samples.ts";
import {
  evaluateNewVersion,
  FAILED,
  type Group,
  latencyQuantile,
  REFUSED,
  requestsOf,
  type Verdict,
} from "#agent/policy/rollout-analysis.ts";
import type { RolloutCounts } from "./rollout-sums.ts";

const STEPS: readonly number[] = [1, 5, 25, 50];
const STEP_MS = 60_000;
const STEP_REQUESTS = 100;

/** Computes a Rollout's next status. Undefined: no change. */
export type RolloutUpdate = (spec: RolloutSpec, status: RolloutStatus) => RolloutStatus | undefined;

/** The time inputs of a transition. */
export interface Moment {
  /** Wall clock. */
  readonly nowMs: number;
  /** How long the current step has lasted. */
  readonly lastedMs: number;
  /** Agents have had time to report, so the counts are complete. */
  readonly isComplete: boolean;
}

/** `name`: `NAMESPACE/NAME` */
export const isRollout = ({ kind, metadata }: ResourceDocument, name: string): boolean =>
  kind === "Rollout" && `${metadata.namespace}/${metadata.name}` === name;

/**
 * Sets the status of applied Rollouts. One with an unchanged spec retains its status; a new or
 * changed one starts at the first step.
 */
export const withStatuses = (
  documents: readonly ResourceDocument[],
  stored: ReadonlyMap<string, ResourceDocument>,
  nowMs: number,
): ResourceDocument[] =>
  documents.map((document) => {
    if (document.kind !== "Rollout") return document;
    const before = stored.get(refOf(document));
    const isSame = canonicalJson(before?.spec) === canonicalJson(document.spec);
    const old = rolloutStatusOf(before);
    const status = isSame && old ? old : atStep(readRollout(document), 0, nowMs, old);
    return { ...document, status };
  });

/** The start time identifies a step, so it must increase even if the servers' clocks disagree. */
const after = (nowMs: number, before: RolloutStatus | undefined): number =>
  Math.max(nowMs, (before?.sinceMs ?? 0) + 1);

function atStep(
  { to, steps }: RolloutSpec,
  step: number,
  nowMs: number,
  before: RolloutStatus | undefined,
): RolloutStatus {
  const weight = (steps ?? STEPS)[step];
  const sinceMs = after(nowMs, before);
  const version = to.subset ?? to.host;
  if (weight !== undefined)
    return { phase: "running", step, weight, sinceMs, reason: `${weight} % to ${version}` };
  const reason = `all requests go to ${version}: write that into your routes, then delete the Rollout`;
  return { phase: "promoted", step, weight: 100, sinceMs, reason };
}

const rolledBack = (before: RolloutStatus, nowMs: number, reason: string): RolloutStatus => ({
  phase: "rolled_back",
  step: before.step,
  weight: 0,
  sinceMs: after(nowMs, before),
  reason,
});

/** The next status for these counts. Undefined: no change. */
export function advance(
  spec: RolloutSpec,
  status: RolloutStatus,
  seen: RolloutCounts,
  { nowMs, lastedMs, isComplete }: Moment,
): RolloutStatus | undefined {
  if (status.phase !== "running" && status.phase !== "paused") return undefined;
  const duration = parseDuration(spec.stepDuration ?? "");
  const isOver = lastedMs >= (duration.ok ? duration.value : STEP_MS);
  const ongoing = verdictOn(spec, seen);
  const hasEnough =
    ongoing.is === "promote" || (ongoing.is === "wait" && ongoing.because !== "few_requests");
  const isDue = status.phase === "running" && isOver && isComplete && hasEnough;
  // A step ends only once, so that check needs less evidence than the ongoing one.
  const verdict = isDue ? evaluateNewVersion(seen.before, seen.now, 0, DEFAULT_CRITERIA) : ongoing;
  const reason = rollbackReason(verdict, seen);
  if (reason !== undefined)
    return rolledBack(status, nowMs, `${reason} at ${status.weight} %: ${figuresOf(seen)}`);
  return isDue && ongoing.is === "promote"
    ? atStep(spec, status.step + 1, nowMs, status)
    : undefined;
}

const ROLLBACK_REASONS = {
  failures: "it failed more than the old version",
  refusals: "it refused more than the old version (4xx, or abandoned)",
  latency: "it was slower than the old version",
};

function rollbackReason(verdict: Verdict, { stoppedAt }: RolloutCounts): string | undefined {
  if (verdict.is === "roll_back") return ROLLBACK_REASONS[verdict.because];
  return stoppedAt && `the agent of ${stoppedAt} measured worse results than for the old version`;
}

const figuresOf = ({ before, now }: RolloutCounts): string =>
  `${groupText(now)}; the old version: ${groupText(before)}`;

function groupText(group: Group): string {
  const refused = group[REFUSED] === 0 ? "" : `, ${group[REFUSED]} refused`;
  const p95Ms = latencyQuantile(group, 0.95);
  const latency = p95Ms === undefined ? "" : `, p95 ${latencyText(p95Ms)}`;
  return `${group[FAILED]} of ${requestsOf(group)} failed${refused}${latency}`;
}

/** Describes what a running Rollout is waiting for. Undefined: it is not running. */
export function waitsFor(
  spec: RolloutSpec,
  { phase }: RolloutStatus,
  seen: RolloutCounts,
): string | undefined {
  if (phase !== "running") return undefined;
  const verdict = verdictOn(spec, seen);
  if (verdict.is === "promote") return "the end of its step";
  if (verdict.is === "wait" && verdict.because === "inconclusive") return "a clearer difference";
  if (verdict.because === "few_successes") return `successful requests: ${groupText(seen.now)}`;
  if (seen.agents === 0) return "requests: no agent has reported any";
  const { stepRequests = STEP_REQUESTS } = spec;
  const requestCount = requestsOf(seen.now);
  if (requestCount >= stepRequests) return "requests to the old version, to compare with";
  return `more requests: the new version answered ${requestCount} of ${stepRequests}`;
}

/** Either the recent counts or the totals since the step began can trigger a rollback. */
function verdictOn({ stepRequests = STEP_REQUESTS }: RolloutSpec, seen: RolloutCounts): Verdict {
  const recent = evaluateNewVersion(seen.recent.before, seen.recent.now, 0);
  return recent.is === "roll_back"
    ? recent
    : evaluateNewVersion(seen.before, seen.now, stepRequests);
}

/** Applies an operator's command. The error states why it is not possible. */
export function applyRolloutAction(
  action: RolloutAction,
  {
    spec,
    status,
    user,
    nowMs,
  }: { spec: RolloutSpec; status: RolloutStatus; user: string; nowMs: number },
): Result<RolloutStatus, string> {
  const { phase } = status;
  if (phase === "promoted" && action !== "abort")
    return err(
      "it is promoted and the new version has all requests: `abort` sends them back to the old one",
    );
  switch (action) {
    case "pause":
      if (phase === "paused") return err("it is already paused: `promote` resumes it");
      if (phase === "rolled_back")
        return err("the old version has all requests: `promote` restarts the Rollout");
      // `sinceMs` is unchanged, so the counters continue.
      return ok({ ...status, phase: "paused", reason: `paused by ${user} at ${status.weight} %` });
    case "promote":
      return ok(atStep(spec, phase === "rolled_back" ? 0 : status.step + 1, nowMs, status));
    case "abort":
      if (phase === "rolled_back") return err("the old version has all requests already");
      return ok(rolledBack(status, nowMs, `aborted by ${user} at ${status.weight} %`));
  }
}
