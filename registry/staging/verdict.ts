// Decides whether a staged change waits, proceeds or is rolled back. Pure.
import { failureTimeMs, workloadOfProbe } from "#agent/api/ironmesh/workload-probes.ts";
import type { StageOutage } from "#agent/api/messages/stage-report.ts";
import { isBreaking } from "#agent/api/operator/prediction.ts";
import { type NewProbe, SAMPLE_INTERVAL_MS } from "#agent/api/staging/stage-report.ts";
import { NOT_VERIFIED, POSSIBLE_HARM } from "#agent/api/staging/staged-change.ts";
import { CONFIDENCE } from "#agent/contracts/health/compare-samples.ts";
import type { StageChecks, StagedRecord } from "#registry/store/store.ts";
import {
  type Doubt,
  failure,
  findDoubts,
  findVanished,
  poolTestsOf,
  predictedFailures,
  SILENT_SAMPLES,
  successCount,
} from "./evidence.ts";
import { findErrors, findHarm, type Harm, ignoredRises, listed } from "./harm.ts";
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
/** The last stage lasts at most this long, or twice its duration, while evidence is missing. */
const EVIDENCE_WAIT_MS = 20_000;
/** The share of good changes that one evaluation may take for harmful, and may doubt. */
const RISK = { rollback: 0.005, doubt: 0.05 };

interface Decision {
  readonly is: "roll_back" | "proceed";
  readonly notes: readonly string[];
  /** Of a verified change: see ignoredRises(). */
  readonly ignored?: readonly string[];
}
export type Verdict = { readonly is: "wait" } | Decision;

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

/** Evaluates the new readiness probes at the end of the baseline, when no host acts on them yet. */
export function probeVerdict(checks: StageChecks, reports: readonly HostReport[]): Decision {
  const probes = checks.changed.flatMap(({ probe, title }) => {
    if (probe === undefined) return [];
    const results = reports.flatMap(({ host, probes: own = [] }) => {
      const result = own.find(({ name }) => name === probe.name);
      return result && probe.hosts.includes(host) ? { host, ...result } : [];
    });
    // A service's own probe selects hosts by their role, so it need pass on only one.
    const passed = results.filter(({ failure }) => failure === undefined);
    return { title, results: selectsRole(probe) && passed.length > 0 ? passed : results };
  });
  const failures = probes.flatMap(({ title, results }) =>
    results.flatMap(({ host, failure }) =>
      failure === undefined ? [] : `the new ${title} fails on ${host}: ${failure}`,
    ),
  );
  if (failures.length > 0) return { is: "roll_back", notes: failures.slice(0, REASONS_MAX) };
  const untested = probes.filter(({ results }) => results.length === 0);
  if (untested.length > 0)
    return unverified(
      untested.map(({ title }) => `${title}: it passed on no host`),
      checks,
    );
  const notes = probes.map(
    ({ title, results }) => `the new ${title} passed on ${listed(results.map(({ host }) => host))}`,
  );
  return { is: "proceed", notes: notes.slice(0, REASONS_MAX) };
}

/** `elapsedMs` is the time since this server first saw the stage. */
export function verdictOf(
  staged: Staged,
  reports: readonly HostReport[],
  elapsedMs: number,
  trustDomain?: string,
): Verdict {
  const { checks, awaited, stageMs } = staged;
  const stage = staged.phase === "watching" ? "all" : "canary";
  const samples = samplesOf(staged, reports, trustDomain);
  const vanished = findVanished(samples);
  const outages = outagesOf(reports, staged);
  const lasting = outages.filter(({ isPersistent }) => isPersistent);
  // One change causes up to a few thousand correlated tests.
  const harm = [...findHarm(samples, CONFIDENCE.certain), ...vanished].filter(
    ({ isPersistent }) => isPersistent,
  );
  const reasons = [...lasting.map(({ text }) => text), ...textsOf(harm)].slice(0, REASONS_MAX);
  if (reasons.length > 0) return { is: "roll_back", notes: reasons };

  const done = reports.filter(({ overMs }) => (overMs[stage] ?? 0) >= stageMs);
  const silent = awaited.filter((name) => !done.some(({ host }) => host === name));
  const isUndecided = [...vanished, ...outages].some(({ isPersistent }) => !isPersistent);
  if (isUndecided && elapsedMs < stageMs + UNDECIDED_WAIT_MS) return { is: "wait" };
  if (!isStageOver(staged, silent.length, elapsedMs)) return { is: "wait" };
  if (stage === "canary") return { is: "proceed", notes: [] };
  if (mayProbeAct(checks, elapsedMs - stageMs)) return { is: "wait" };
  const rises = findErrors(samples, RISK.doubt).slice(0, 1);
  const isSuspicious = rises.length > 0 || findHarm(samples, CONFIDENCE.likely).some(() => true);
  if (isSuspicious && elapsedMs < 2 * stageMs) return { is: "wait" };
  const errors = textsOf(findErrors(samples, RISK.rollback)).slice(0, REASONS_MAX);
  if (errors.length > 0) return { is: "roll_back", notes: errors };
  const doubts: Doubt[] = [
    ...(silent.length > 0 ? [{ text: `no report came from ${listed(silent)}` }] : []),
    ...rises.map(({ text }) => failure(`${text}. That may be chance: ${DETECTS_MORE}`)),
    ...outages.map(({ text }) => failure(text)),
    ...reports
      .filter(({ host, overMs }) => awaited.includes(host) && overMs.baseline === undefined)
      .map(({ host }) => ({ text: `${host} lost its baseline in a restart` })),
    ...findDoubts(samples, checks, reports),
  ];
  return doubts.length === 0
    ? promotion(samples, checks, reports)
    : verdictInDoubt(doubts, staged, elapsedMs);
}

/** More calls may settle a doubt. A confirmation accepts missing evidence, but never a failure. */
function verdictInDoubt(
  doubts: readonly Doubt[],
  { checks, stageMs }: Staged,
  elapsedMs: number,
): Verdict {
  const failures = doubts.flatMap(({ text, isFailure }) => (isFailure ? POSSIBLE_HARM + text : []));
  const mayWait = checks.needsEvidence || failures.length > 0;
  if (mayWait && elapsedMs < Math.max(2 * stageMs, EVIDENCE_WAIT_MS)) return { is: "wait" };
  if (failures.length > 0) return { is: "roll_back", notes: [...new Set(failures)] };
  return unverified(
    doubts.map(({ text }) => text),
    checks,
  );
}

const selectsRole = ({ name }: NewProbe): boolean => workloadOfProbe(name) !== name;

/** A new probe of a role moves the traffic only when it has failed often enough on the old hosts. */
const mayProbeAct = ({ changed }: StageChecks, lateMs: number): boolean =>
  changed.some(
    ({ probe }) =>
      probe && selectsRole(probe) && lateMs < Math.min(EVIDENCE_WAIT_MS, failureTimeMs(probe.spec)),
  );

interface Outage {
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
          text: `${text} (reported by ${host})`,
          isPersistent,
        }))
      : {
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

/** One text for each outcome, since the groups of findHarm() overlap. */
const textsOf = (harm: Iterable<Harm>): string[] =>
  [...Map.groupBy(harm, ({ outcome }) => outcome).values()].flatMap(([first]) => first?.text ?? []);

function unverified(missing: readonly string[], { needsEvidence }: StageChecks): Decision {
  const notes = [...new Set(missing)].map((text) => `${NOT_VERIFIED}${text}`);
  return { is: needsEvidence ? "roll_back" : "proceed", notes };
}

function promotion(
  samples: Samples,
  { changed }: StageChecks,
  reports: readonly HostReport[],
): Decision {
  const calls = successCount([...samples.exposed, ...samples.unserved]);
  const advice = calls > 0 && calls < FEW_CALLS ? `: ${DETECTS_MORE}` : "";
  const tests = changed.flatMap((settings) => poolTestsOf(settings, reports));
  const lowered = changed.flatMap(({ bounds, title }) => (bounds ? title : []));
  const notes = [
    ...predictedFailures(samples),
    `${calls} calls succeeded with the change${advice}`,
    ...(tests.length > 0
      ? [`a test connection succeeded from ${listed(tests.map(({ host }) => host))}`]
      : []),
    ...(lowered.length > 0
      ? [`only the present load was tested, and a peak may exceed the ${listed(lowered)}`]
      : []),
  ];
  return { is: "proceed", notes, ignored: ignoredRises(samples).slice(0, REASONS_MAX) };
}
