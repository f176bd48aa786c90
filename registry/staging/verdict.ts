// Decides whether a staged change waits, proceeds or is rolled back. Pure.
import type { StageOutage } from "#agent/api/messages/stage-report.ts";
import { isBreaking } from "#agent/api/operator/prediction.ts";
import { SAMPLE_INTERVAL_MS } from "#agent/api/staging/stage-report.ts";
import { CONFIDENCE } from "#agent/base/statistics/compare-samples.ts";
import type { Assessment } from "#agent/base/statistics/health.ts";
import type { StageChecks, StagedRecord } from "#registry/store/store.ts";
import {
  findVanished,
  missingEvidence,
  predictedFailures,
  SILENT_SAMPLES,
  successCount,
} from "./evidence.ts";
import { findErrors, findHarm, type Harm, listed } from "./harm.ts";
import type { HostReport } from "./reports.ts";
import { type Samples, samplesOf } from "./samples.ts";

/** A stage waits this much longer for a missing report. */
const SILENT_WAIT_MS = 8_000;
/** The baseline waits this much longer for hosts that are not connected. */
const ABSENT_WAIT_MS = 2_000;
/** With fewer calls, only an outage would have been detected. */
const FEW_CALLS = 50;
const REASONS_MAX = 3;
const DETECTS_MORE = "a longer --stage-duration detects more";
/** A stage waits this much longer to see whether a silence or an outage lasts. */
const UNDECIDED_WAIT_MS = 1_000 + SILENT_SAMPLES * SAMPLE_INTERVAL_MS;
/** The share of good changes that the last evaluation may roll back, and may warn about. */
const RISK = { rollback: 0.005, warning: 0.05 };

export type Verdict =
  | { readonly is: "wait" }
  | { readonly is: "roll_back"; readonly notes: readonly string[] }
  | {
      readonly is: "proceed";
      readonly notes: readonly string[];
      readonly assessment?: Assessment;
    };

type Staged = Pick<StagedRecord, "phase" | "checks" | "canaries" | "awaited" | "stageMs">;

/** `lateMs` is the time since the baseline's regular end. A slow host must not pass for an idle one. */
export function isBaselineOver(
  reports: readonly HostReport[],
  hostCount: number,
  lateMs: number,
): boolean {
  const done = reports.filter(({ overMs }) => overMs.baseline !== undefined);
  if (done.length >= hostCount) return true;
  const isUsable = done.length === reports.length && done.some(({ edges }) => edges.length > 0);
  return done.length > 0 && lateMs >= (isUsable ? ABSENT_WAIT_MS : 2 * SILENT_WAIT_MS);
}

/** `elapsedMs` is the time since this server first saw the stage. */
export function verdictOf(
  staged: Staged,
  reports: readonly HostReport[],
  elapsedMs: number,
): Verdict {
  const { checks, awaited, stageMs } = staged;
  const stage = staged.phase === "watching" ? "all" : "canary";
  const samples = samplesOf(staged, reports);
  const vanished = findVanished(samples);
  const outages = outagesOf(reports, staged);
  const lasting = outages.filter(({ isPersistent }) => isPersistent);
  // One change causes up to a few thousand correlated tests.
  const harm = [...findHarm(samples, CONFIDENCE.certain), ...vanished].filter(
    ({ isPersistent }) => isPersistent,
  );
  const reasons = [...lasting.map(({ text }) => text), ...textsOf(harm)].slice(0, REASONS_MAX);
  const isProven = () => !checks.isTightening || isCorroborated(samples, lasting, checks);
  if (reasons.length > 0 && isProven()) return { is: "roll_back", notes: reasons };

  const done = reports.filter(({ overMs }) => (overMs[stage] ?? 0) >= stageMs);
  const silent = awaited.filter((name) => !done.some(({ host }) => host === name));
  const isUndecided = [...vanished, ...outages].some(({ isPersistent }) => !isPersistent);
  if (isUndecided && elapsedMs < stageMs + UNDECIDED_WAIT_MS) return { is: "wait" };
  if (!isStageOver(staged, silent.length, elapsedMs)) return { is: "wait" };
  if (stage === "canary") return { is: "proceed", notes: [] };
  const doubts = findErrors(samples, RISK.warning).slice(0, 1);
  const isSuspicious = doubts.length > 0 || findHarm(samples, CONFIDENCE.likely).some(() => true);
  if (isSuspicious && elapsedMs < 2 * stageMs) return { is: "wait" };
  const found =
    reasons.length > 0
      ? reasons
      : textsOf(findErrors(samples, RISK.rollback)).slice(0, REASONS_MAX);
  if (found.length > 0) return isProven() ? { is: "roll_back", notes: found } : suspected(found);
  return promotion(samples, silent, [
    ...doubts.map(({ text }) => `${text}. That may be chance: ${DETECTS_MORE}`),
    ...outages.map(({ text }) => text),
    ...reports
      .filter(({ host, overMs }) => awaited.includes(host) && overMs.baseline === undefined)
      .map(({ host }) => `${host} lost its baseline in a restart`),
    ...missingEvidence(samples, checks),
  ]);
}

interface Outage {
  readonly host: string;
  readonly text: string;
  readonly isPersistent: boolean;
}

/** True if the operator has confirmed this effect. */
function isIntended(
  { cause, subject }: StageOutage,
  { effects, isConfirmed }: StageChecks,
): boolean {
  if (cause === "port")
    return effects.some(({ kind, service }) => kind === "unroutable" && service === subject);
  if (cause === "identity")
    return effects.some((effect) => isBreaking(effect) && effect.caller === subject);
  return cause === "unconfigured" && isConfirmed;
}

/** Omits the outages that are intended, or that the change cannot have caused. */
function outagesOf(reports: readonly HostReport[], { phase, canaries, checks }: Staged): Outage[] {
  const controls = reports.filter(({ host }) => phase === "applying" && !canaries.includes(host));
  const unrelated = new Set(
    controls.flatMap(({ outages = [] }) => outages.map(({ subject }) => subject)),
  );
  const counts = (outage: StageOutage) =>
    !checks.hasOnlyPolicies && !unrelated.has(outage.subject) && !isIntended(outage, checks);
  return reports.flatMap(({ host, rejection, outages = [] }) =>
    rejection === undefined
      ? outages.filter(counts).map(({ text, isPersistent }) => ({
          host,
          text: `${text} (reported by ${host})`,
          isPersistent,
        }))
      : {
          host,
          text: `the agent of ${host} rejected the change: ${rejection}`,
          isPersistent: true,
        },
  );
}

function isStageOver(
  { awaited, stageMs }: Staged,
  silentCount: number,
  elapsedMs: number,
): boolean {
  if (silentCount === 0) return awaited.length > 0 || elapsedMs >= stageMs;
  // One silent host must not cause a rollback at the deadline. Many may have been cut off by the change.
  return elapsedMs >= stageMs + SILENT_WAIT_MS && silentCount <= Math.max(1, awaited.length / 4);
}

/**
 * True if the harm remains without the reports of any single host. A client can provoke any response
 * from honest destinations, so only clients are witnesses. Destinations also count for:
 * - a 5xx after a change of plug-ins, because retries may hide it from the clients;
 * - the loss of a client's usual calls that replay could not predict, unless the operator confirmed.
 */
function isCorroborated(
  samples: Samples,
  outages: readonly Outage[],
  checks: StageChecks,
): boolean {
  const { exposed, controls } = samples;
  const withPlugins = checks.hasPlugins ? exposed : [];
  const unpredicted = exposed.filter(
    ({ isUnpredicted }) => !checks.isConfirmed && (isUnpredicted || !checks.hasReplayedPolicy),
  );
  const isHarmedWithout = (excluded: string | undefined): boolean => {
    const at = (end: string, edges = exposed) => {
      const others = {
        ...samples,
        exposed: edges.filter(({ host, reporter }) => host !== excluded && reporter === end),
        controls: controls.filter(({ host }) => host !== excluded),
      };
      return [() => findHarm(others, CONFIDENCE.likely), () => findVanished(others)]
        .values()
        .flatMap((find) => find())
        .filter(({ isPersistent }) => isPersistent);
    };
    return (
      outages.some(({ host }) => host !== excluded) ||
      // An external client can provoke denials at several gateways.
      at("source").some(
        ({ hasLostSuccesses, outcome }) => hasLostSuccesses || !outcome.startsWith("4"),
      ) ||
      at("destination", withPlugins).some(({ outcome }) => outcome.startsWith("5")) ||
      at("destination", unpredicted).some(({ hasLostSuccesses }) => hasLostSuccesses)
    );
  };
  if (!isHarmedWithout(undefined)) return false;
  // Hosts without the outcome count too, because a forged baseline can also cause a rise.
  return new Set([...exposed, ...controls, ...outages].map(({ host }) => host))
    .values()
    .every((host) => host === checks.soleEnforcer || isHarmedWithout(host));
}

/** One text for each outcome, since the groups of findHarm() overlap. */
const textsOf = (harm: Iterable<Harm>): string[] =>
  [...Map.groupBy(harm, ({ outcome }) => outcome).values()].flatMap(([first]) => first?.text ?? []);

const suspected = (harm: readonly string[]): Verdict => ({
  is: "proceed",
  notes: harm.map(
    (text) => `warning: ${text}. One host or client may cause that, so it rolls back no tightening`,
  ),
  assessment: "harmed",
});

function promotion(samples: Samples, silent: readonly string[], gaps: readonly string[]): Verdict {
  const missing = silent.length === 0 ? gaps : [`no report came from ${listed(silent)}`, ...gaps];
  const notes = [...new Set(missing)].map((text) => `not verified: ${text}`);
  const failures = predictedFailures(samples);
  if (notes.length > 0)
    return { is: "proceed", notes: [...notes, ...failures], assessment: "unverified" };
  const calls = successCount([...samples.exposed, ...samples.unserved]);
  if (failures.length > 0)
    return {
      is: "proceed",
      notes: [...failures, `${calls} other calls succeeded`],
      assessment: "failing_as_predicted",
    };
  const advice = calls < FEW_CALLS ? `: ${DETECTS_MORE}` : "";
  return {
    is: "proceed",
    notes: [`verified by ${calls} successful calls${advice}`],
    assessment: "verified",
  };
}
