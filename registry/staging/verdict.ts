// Decides whether a staged change waits, proceeds or is rolled back. Pure.
import { CONFIDENCE } from "#agent/base/statistics/compare-samples.ts";
import type { StageChecks, StagedRecord } from "#registry/store/store.ts";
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
/** The share of good changes that the last evaluation may roll back, and may warn about. */
const RISK = { rollback: 0.005, warning: 0.05 };

export type Verdict =
  | { readonly is: "wait" }
  | { readonly is: "roll_back"; readonly notes: readonly string[] }
  | {
      readonly is: "proceed";
      readonly notes: readonly string[];
      readonly isHarmSuspected?: boolean;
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
  // One change causes up to a few thousand correlated tests.
  const harm = findHarm(samples, CONFIDENCE.certain).filter(({ isPersistent }) => isPersistent);
  const rejections = reports.flatMap(({ host, rejection }) =>
    rejection === undefined ? [] : `the agent of ${host} rejected the change: ${rejection}`,
  );
  const reasons = [...rejections, ...textsOf(harm)].slice(0, REASONS_MAX);
  const isProven = () =>
    !checks.isTightening || rejections.length > 1 || isCorroborated(samples, checks);
  if (reasons.length > 0 && isProven()) return { is: "roll_back", notes: reasons };

  const done = reports.filter(({ overMs }) => (overMs[stage] ?? 0) >= stageMs);
  const silent = awaited.filter((name) => !done.some(({ host }) => host === name));
  if (!isStageOver(staged, silent.length, elapsedMs)) return { is: "wait" };
  if (stage === "canary") return { is: "proceed", notes: [] };
  const [doubt] = findErrors(samples, RISK.warning);
  const isSuspicious = doubt !== undefined || findHarm(samples, CONFIDENCE.likely).some(() => true);
  if (isSuspicious && elapsedMs < 2 * stageMs) return { is: "wait" };
  const found =
    reasons.length > 0
      ? reasons
      : textsOf(findErrors(samples, RISK.rollback)).slice(0, REASONS_MAX);
  if (found.length > 0 && isProven()) return { is: "roll_back", notes: found };
  const unproven = found.map(
    (text) => `warning: ${text}. One host or client may cause that, so it rolls back no tightening`,
  );
  const missing = silent.length === 0 ? [] : [`warning: no report came from ${listed(silent)}`];
  return {
    is: "proceed",
    notes: [...(unproven.length > 0 ? unproven : [summaryOf(samples, doubt)]), ...missing],
    isHarmSuspected: unproven.length > 0,
  };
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
 * - denials of a client's usual calls that replay could not predict, unless the operator confirmed.
 */
function isCorroborated({ exposed, controls }: Samples, checks: StageChecks): boolean {
  const withPlugins = checks.hasPlugins ? exposed : [];
  const unpredicted = checks.isConfirmed ? [] : exposed.filter((one) => one.isUnpredicted);
  const harmWithout = (excluded: string | undefined): Harm | undefined => {
    const at = (end: string, samples = exposed) => {
      const some = samples.filter(({ host, reporter }) => host !== excluded && reporter === end);
      const others = controls.filter(({ host }) => host !== excluded);
      return findHarm({ exposed: some, controls: others }, CONFIDENCE.likely).filter(
        (one) => one.isPersistent,
      );
    };
    return (
      // An external client can provoke denials at several gateways.
      at("source").find((one) => one.hasLostSuccesses || !one.outcome.startsWith("4")) ??
      at("destination", withPlugins).find(({ outcome }) => outcome.startsWith("5")) ??
      at("destination", unpredicted).find((one) => one.outcome === "403" && one.hasLostSuccesses)
    );
  };
  if (harmWithout(undefined) === undefined) return false;
  // Hosts without the outcome count too, because a forged baseline can also cause a rise.
  return new Set([...exposed, ...controls].map(({ host }) => host))
    .values()
    .every((host) => harmWithout(host));
}

/** One text for each outcome, since the groups of findHarm() overlap. */
const textsOf = (harm: Iterable<Harm>): string[] =>
  [...Map.groupBy(harm, ({ outcome }) => outcome).values()].flatMap(([first]) => first?.text ?? []);

function summaryOf({ exposed }: Samples, doubt: Harm | undefined): string {
  if (doubt !== undefined)
    return `warning: ${doubt.text}. That may be chance: a longer --stage-duration detects more`;
  const ends = [...Map.groupBy(exposed, ({ reporter }) => reporter).values()];
  const calls = Math.max(0, ...ends.map((some) => some.reduce((n, { now }) => n + now.calls, 0)));
  if (calls === 0) return "warning: not verified, because there was no traffic to compare";
  if (calls < FEW_CALLS)
    return `warning: only ${calls} calls were compared: a longer --stage-duration detects more`;
  return `no harm in ${calls} calls`;
}
