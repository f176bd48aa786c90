// Turns the hosts' reports into comparable samples: for each edge of each host, its counts before
// the change and now, without the outcomes that the operator expects. Pure.

import type { EdgeName, StageCounts, StageEdge } from "#agent/api/messages/stage-report.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import {
  isEnforcedByPeers,
  isError,
  isToCaller,
  OUTCOME,
  scopedEdge,
} from "#agent/api/staging/stage-report.ts";
import { STAGES, type Stage } from "#agent/api/staging/staged-change.ts";
import type { Activity, SilenceSample } from "#agent/contracts/health/vanished-traffic.ts";
import type { StageChecks, StagedRecord } from "#registry/store/store.ts";
import type { HostReport } from "./reports.ts";

export interface Period extends Activity {
  readonly calls: number;
  /** Calls with an error status or a reset. */
  readonly errors: number;
  /** Failures that the prediction announced. The other counts omit them. */
  readonly predictedErrors: number;
  readonly overMs: number;
  readonly outcomes: StageCounts["outcomes"];
}

export interface Sample extends EdgeName, SilenceSample {
  readonly host: string;
  /** The mesh's own, for the client's name in messages. */
  readonly trustDomain?: string | undefined;
  readonly before: Period;
  readonly now: Period;
  /** A call succeeded that began after the change. */
  readonly hasLateSuccess: boolean;
  /** The prediction moves or breaks these calls. */
  readonly mayStop: boolean;
  /** Anyone can cause client errors and failed handshakes here. */
  readonly isPublic: boolean;
  /** See ChangeScope.callers. */
  readonly isIndirect: boolean;
}

export interface Samples {
  /** The change acts on these edges now. */
  readonly exposed: readonly Sample[];
  /** The same, for the clients that had no success before the change. */
  readonly unserved: readonly Sample[];
  /** Edges that were without the change during the canary stage. `now` is that stage. */
  readonly controls: readonly Sample[];
}

/** The first samples of a stage may contain calls from before it. */
const MIXED_SAMPLES = 1;

export function samplesOf(
  { phase, checks, canaries }: Pick<StagedRecord, "phase" | "checks" | "canaries">,
  reports: readonly HostReport[],
  trustDomain?: string,
): Samples {
  const [exposed, controls]: [Sample[], Sample[]] = [[], []];
  const { scope } = checks;
  const edges = reports.flatMap((report) => report.edges.map((edge) => ({ report, edge })));
  for (const { report, edge } of edges) {
    // Other clients' edges without a service also carry their unrelated external traffic.
    const scoped = scopedEdge(
      edge,
      checks.gateways.includes(edge.workload) ? report.edges : [],
      scope,
    );
    if (scoped === undefined) continue;
    const byPeers = isEnforcedByPeers(scoped, scope) || isToCaller(scoped, scope);
    const sampler = samplerOf(report, edge, checks);
    const sample = (before: Stage[], now: Stage[]) => ({ ...sampler(before, now), trustDomain });
    const isControl = !byPeers && !canaries.includes(report.host);
    if (isControl) controls.push(sample(["baseline"], ["canary"]));
    if (phase === "watching") exposed.push(sample(...lastPeriodsOf(isControl, byPeers)));
    else if (!isControl) exposed.push(sample(["baseline"], ["canary"]));
  }
  // A client that had no success before cannot lose any, so its errors are no harm.
  const clientOf = ({ reporter, host, workload, caller }: Sample) =>
    reporter === "source" ? `${host} ${workload}` : caller;
  const served = new Set(exposed.filter(({ before }) => before.active > 0).map(clientOf));
  return {
    exposed: exposed.filter((sample) => served.has(clientOf(sample))),
    unserved: exposed.filter((sample) => !served.has(clientOf(sample))),
    controls,
  };
}

/** In the last stage, the canary stage counts as before or as now. A mix of both counts as neither. */
function lastPeriodsOf(wasControl: boolean, wasMixed: boolean): [before: Stage[], now: Stage[]] {
  if (wasControl) return [["baseline", "canary"], ["all"]];
  return [["baseline"], wasMixed ? ["all"] : ["canary", "all"]];
}

function samplerOf(
  { host, overMs, edges }: HostReport,
  { counts, ...name }: StageEdge,
  checks: StageChecks,
) {
  const effects = checks.effects.filter((effect) => isOn(name, effect));
  const isIndirect = isToCaller(name, checks.scope);
  const periodOf = (stages: readonly Stage[]): Period => {
    const outcomes: Record<string, readonly [number, number]> = {};
    let [calls, errors] = [stages.reduce((sum, one) => sum + (counts[one]?.calls ?? 0), 0), 0];
    let predictedErrors = 0;
    const entries = stages.flatMap((stage) => Object.entries(counts[stage]?.outcomes ?? {}));
    for (const [outcome, [count, samples]] of entries) {
      if (effects.some((effect) => explains(effect, outcome, checks.isConfirmed))) {
        calls -= count;
        predictedErrors += failureCount(outcome, count);
      } else {
        const [total, most] = outcomes[outcome] ?? [0, 0];
        outcomes[outcome] = [total + count, Math.max(most, samples)];
        errors += isError(outcome) ? count : 0;
      }
    }
    const totalMs = stages.reduce((sum, stage) => sum + (overMs[stage] ?? 0), 0);
    const total = (field: keyof Activity) =>
      stages.reduce((sum, stage) => sum + (counts[stage]?.[field] ?? 0), 0);
    const activity = { intervals: total("intervals"), active: total("active") };
    // Busy connections show that new ones worked, although none opened in the baseline.
    const least = stages.includes("baseline") && errors === 0 ? busySamples(name, edges) : errors;
    return {
      calls: Math.max(calls, least),
      errors,
      predictedErrors,
      overMs: totalMs,
      outcomes,
      ...activity,
    };
  };
  return (before: readonly Stage[], now: readonly Stage[]): Sample => ({
    ...name,
    host,
    before: periodOf(before),
    now: periodOf(now),
    baseline: counts.baseline ?? { intervals: 0, active: 0 },
    ...silenceOf(counts, now),
    hasLateSuccess: now.some((stage) => (counts[stage]?.lastActive ?? 0) > MIXED_SAMPLES),
    mayStop: effects.some(({ kind }) => kind !== "unknown" && kind !== "admitted"),
    isPublic: checks.gateways.includes(name.workload) || (isIndirect && name.caller === UNKNOWN),
    isIndirect,
  });
}

/** A predicted redirect is no failure. */
const failureCount = (outcome: string, count: number): number =>
  outcome.startsWith("3") ? 0 : count;

const busySamples = (name: EdgeName, edges: readonly StageEdge[]): number =>
  edges.find(
    ({ unit, reporter, workload, caller, service }) =>
      unit === "replies" &&
      reporter === name.reporter &&
      workload === name.workload &&
      caller === name.caller &&
      service === name.service,
  )?.counts.baseline?.active ?? 0;

/**
 * The onset counts from the start of the last success's stage. It is 0 for a client that still sends,
 * because that is no job that has ended.
 */
function silenceOf(counts: StageEdge["counts"], now: readonly Stage[]) {
  let [silent, sending] = [0, 0];
  for (const stage of STAGES.toReversed()) {
    const { intervals = 0, lastActive = 0, unanswered = 0 } = counts[stage] ?? {};
    const gap = intervals - lastActive;
    silent += gap;
    sending += unanswered;
    if (lastActive === 0) continue;
    if (now.includes(stage)) return { silent, onset: 2 * sending > silent ? 0 : lastActive };
    return { silent, onset: gap > MIXED_SAMPLES ? Number.POSITIVE_INFINITY : 0 };
  }
  return { silent, onset: Number.POSITIVE_INFINITY };
}

type Effect = StageChecks["effects"][number];

function isOn(edge: EdgeName, { caller, service, workload, to }: Effect): boolean {
  // A gateway reports its clients' requests as its own.
  if (service === UNKNOWN && edge.workload === workload) return true;
  // The destination does not know the identity of a client that sends plaintext.
  const isCaller = caller === edge.caller || (caller === UNKNOWN && edge.reporter === "source");
  return isCaller && [service, to?.service].includes(edge.service);
}

/** A change with `refused` or `unroutable` effects starts only if the operator has confirmed them. */
function explains({ kind, to, status }: Effect, outcome: string, isConfirmed: boolean): boolean {
  if (Number(outcome) === status) return true;
  if (kind === "refused") return ["403", OUTCOME.reset, OUTCOME.failed].includes(outcome);
  if (kind === "unroutable")
    return ["400", "404", "500", "502", "503", OUTCOME.reset, OUTCOME.failed].includes(outcome);
  const isOwnResponse = kind === "moved" && to === undefined;
  return isOwnResponse && (outcome.startsWith("3") || (isConfirmed && outcome.startsWith("4")));
}
